//! The Kubernetes driver of dfs. `dfs kubernetes` prints the manifests that run its three parts.
//!
//! A volume is a directory with a quota. A node has one mount, and each pod gets a bind mount.
//! docs/internals/kubernetes.md has the invariants K1 to K9.

mod cluster;
mod error;
mod fdstore;
mod node;
mod provisioner;

use clap::Parser;
use dfs_host::{limits, logs::LogSettings, runtime, signals, version};
use std::{path::PathBuf, process::ExitCode};

/// The Kubernetes driver of dfs; install it with `dfs kubernetes`
#[derive(Debug, Parser)]
#[command(version = version::get())]
struct Line {
    #[command(subcommand)]
    part: Part,
    #[command(flatten)]
    logs: LogSettings,
}

#[derive(Debug, clap::Subcommand)]
enum Part {
    /// Run this node's mount, and serve its kubelet
    Node(node::Settings),
    /// Exit with 0 if `node` could take over the mount
    Check(node::Settings),
    /// Hold the mount's connection while `node` is replaced
    Fdstore {
        /// The Unix socket to listen on
        socket: PathBuf,
    },
    /// Create, enlarge and delete the volumes of claims
    Provisioner(cluster::Settings),
}

fn main() -> ExitCode {
    version::set(version::describe!());
    limits::no_core_dumps();
    let line = Line::parse();
    // The output of a check becomes an event, and equal ones are merged.
    if !matches!(line.part, Part::Check(_)) {
        line.logs.init();
    }
    let part = async {
        let stop = signals::shutdown().cancelled_owned();
        match line.part {
            Part::Node(settings) => node::run(settings, stop).await,
            Part::Check(settings) => node::check(&settings).await,
            Part::Fdstore { socket } => fdstore::run(&socket, stop).await,
            Part::Provisioner(settings) => provisioner::run(settings, stop).await,
        }
    };
    runtime::run(Some(1), part, |_| false)
}
