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
    /// This includes files that programs have removed on purpose, so look at --dry-run first. The old
    /// files of git and of common databases are skipped, because they would damage the newer state.
    #[arg(long, value_name = "TIME")]
    pub(crate) since: Option<String>,

    /// Restore the path as it was at this time, or in this named snapshot; an existing path gets a copy beside it
    #[arg(long, value_name = "TIME", conflicts_with = "since")]
    pub(crate) at: Option<String>,

    /// Take back the removal of this time, as `dfs history` lists it; an existing path gets the old one beside it
    #[arg(long, value_name = "TIME", conflicts_with_all = ["since", "at"])]
    pub(crate) removed: Option<String>,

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

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Subcommands of `dfs snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// List the snapshots and their retention
    List(super::Listing),
    /// Take a snapshot now; with a name, it stays until it is removed
    Create(SnapshotCreate),
    /// Remove the name of a snapshot, so that it expires
    Remove(SnapshotRemove),
    /// Set how many snapshots are kept, and delete the others
    Keep(SnapshotKeep),
    /// List the space that only snapshots hold by directory, and the latest evictions
    Space(super::Listing),
    /// Set how much old content never gives way to writes
    Floor(SnapshotFloor),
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

#[derive(Debug, Args)]
pub(crate) struct SnapshotCreate {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A file name that is no time, like before-upgrade
    pub(crate) name: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct SnapshotRemove {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The name, as `dfs snapshot list` shows it
    pub(crate) name: String,
}

#[derive(Debug, Args)]
pub(crate) struct Diff {
    /// A file or directory below a mount
    #[arg(default_value = ".")]
    pub(crate) path: PathBuf,

    /// The earlier instant: a snapshot's name, or a time like 9:00 or 2h
    #[arg(long, value_name = "TIME")]
    pub(crate) from: String,

    /// The later instant [default: the present]
    #[arg(long, value_name = "TIME")]
    pub(crate) to: Option<String>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Print the change, a tab and the unescaped path, each with a final NUL
    #[arg(short = '0', long, conflicts_with = "json")]
    pub(crate) null: bool,

    /// The name of the directory of snapshots [default: the mount's own]
    #[arg(long, value_name = "NAME")]
    pub(crate) snapdir: Option<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct CloneTree {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A file or directory below a mount or, with --master, absolute in the file system
    pub(crate) source: PathBuf,

    /// The new path, or a directory that receives it
    pub(crate) destination: PathBuf,

    /// Copy the state of this time or named snapshot, instead of the present
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,
}
