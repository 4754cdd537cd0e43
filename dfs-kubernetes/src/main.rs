//! The Kubernetes driver of dfs. `dfs kubernetes` and the Helm chart have the manifests that run its parts.
//!
//! A volume is a directory with a quota. A node has one mount, and each pod gets a bind mount.
//! docs/internals/kubernetes.md has the invariants K1 to K12.

mod chart;
mod child;
mod cluster;
mod error;
mod fdstore;
mod node;
mod probe;
mod provisioner;

use clap::Parser;
use dfs_host::{limits, logs::LogSettings, runtime, signals, version};
use std::{path::PathBuf, process::ExitCode};

/// The Kubernetes driver of dfs; install it with Helm or `dfs kubernetes`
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
    /// Exit with 0 if this container is ready, and else print the reason
    #[command(ignore_errors = true)]
    Check,
    /// Hold the mount's connection while `node` is replaced
    Fdstore {
        /// The Unix socket to listen on
        socket: PathBuf,
    },
    /// Create, enlarge and delete the volumes of claims, and their snapshots
    Provisioner(cluster::Settings),
    /// Run a master and a minion on this node's disks, for the chart
    Machine(chart::Machine),
    /// Store the driver's identities in Secrets, for the chart
    Enrol(chart::Enrolment),
}

fn main() -> ExitCode {
    version::set(version::describe!());
    limits::no_core_dumps();
    let line = Line::parse();
    // The output of a check becomes an event, and equal ones are merged.
    if !matches!(line.part, Part::Check) {
        line.logs.init();
    }
    let part = async {
        let stop = signals::shutdown().cancelled_owned();
        match line.part {
            Part::Node(settings) => node::run(settings, stop).await,
            Part::Check => probe::check(),
            Part::Fdstore { socket } => fdstore::run(&socket, stop).await,
            Part::Provisioner(settings) => provisioner::run(settings, stop).await,
            Part::Machine(settings) => settings.run(stop).await,
            Part::Enrol(settings) => settings.run(stop).await,
        }
    };
    runtime::run(Some(1), part, |_| false)
}
