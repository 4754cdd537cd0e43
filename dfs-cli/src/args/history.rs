//! Arguments of the commands about snapshots and undo.

use super::{files::Named, master::Master};
use clap::{Args, Subcommand};
use dfs_proto::service::Retention;
use std::{ffi::OsString, path::PathBuf};

#[derive(Debug, Args)]
pub(crate) struct Undo {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Restore all removals from this time on: 13:20, "2026-12-24 18:00" or 2h
    ///
    /// This includes journals and other files that programs have removed on purpose. Their return can
    /// damage a database or a repository, so look at --dry-run first.
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,

    /// Restore the path as it was at this time; an existing path gets a copy beside it
    #[arg(long, value_name = "TIME", conflicts_with = "since")]
    pub(crate) at: Option<String>,

    /// Restore it under this name, in the same directory
    #[arg(long = "as", value_name = "NAME")]
    pub(crate) new_name: Option<OsString>,

    /// Print what would return, and change nothing
    #[arg(long, short = 'n')]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct History {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Path below a mount or, with --master or DFS_MASTER, absolute in the file system
    #[arg(default_value = ".")]
    pub(crate) path: PathBuf,
}

/// Subcommands of `dfs snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// List the snapshots and their retention
    List(SnapshotMaster),
    /// Take a snapshot now; it expires like the automatic ones
    Create(SnapshotMaster),
    /// Set how many snapshots are kept, and delete the others
    Keep(SnapshotKeep),
    /// List the space that only snapshots hold by directory, and the latest evictions
    Space(SnapshotMaster),
    /// Set how much old content never gives way to writes
    Floor(SnapshotFloor),
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotMaster {
    #[command(flatten)]
    pub(crate) master: Master,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotKeep {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The newest snapshots, hourly ones and daily ones, like 60m,24h,14d; `none` turns them off
    pub(crate) retention: Retention,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotFloor {
    #[command(flatten)]
    pub(crate) master: Master,

    /// File bytes before replication, like 100GiB; with the default of 0, the last day's removals
    /// keep up to 5 % of the capacity
    #[arg(value_name = "SIZE", value_parser = dfs_host::settings::parse_bytes)]
    pub(crate) bytes: u64,
}
