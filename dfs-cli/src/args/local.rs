//! Arguments of the commands about this machine's mounts, and of `dfs up` and `dfs down`.

use clap::{Args, Subcommand, value_parser};
use dfs_host::{
    monitor::MetricsAddress,
    settings::{parse_duration, parse_timeout},
};
use dfs_proto::block::COPIES_MAX;
use std::{path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub(crate) struct Mount {
    /// An empty directory. Before it, HOST:/PATH or :/PATH chooses a subdirectory of the file system
    #[arg(value_name = "DIR", required = true, num_args = 1..=2)]
    pub(crate) operands: Vec<PathBuf>,

    /// Addresses of the masters, separated by commas [default: the joined cluster's, the only
    /// cluster's on this machine, or 127.0.0.1:7400]
    #[arg(long, env = "DFS_MASTER", value_name = "ADDR")]
    pub(crate) master: Option<String>,

    /// Mount options, separated by commas, as for mount(8)
    #[arg(short, value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,

    /// Mount this time or named snapshot, read-only
    #[arg(long, value_name = "TIME")]
    pub(crate) at: Option<String>,

    /// Time to wait for the mount to respond
    #[arg(long, default_value = "20s", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,

    /// After the timeout, succeed and keep trying; until then, every access to the directory fails
    #[arg(long)]
    pub(crate) background: bool,

    /// Further arguments for dfs-fuse, after --
    #[arg(last = true)]
    pub(crate) rest: Vec<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Umount {
    /// The mount point
    pub(crate) dir: PathBuf,

    /// Detach even if files are in use
    #[arg(short, long)]
    pub(crate) lazy: bool,

    /// Disconnect all users, detach the mount and kill its process in any state; unflushed writes
    /// are lost (requires root)
    #[arg(short, long, conflicts_with = "lazy")]
    pub(crate) force: bool,

    /// Time to wait for the mount to flush or save its dirty data; exceeds the mount's stop-timeout
    #[arg(long, default_value = "70s", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Duration,

    /// Wait this long for programs to leave a busy mount, then flush their writes and disconnect them
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with_all = ["force", "lazy"])]
    pub(crate) grace: Option<Duration>,

    /// For umount(8): do not wait for a mount that another mount namespace still has
    #[arg(long, hide = true)]
    pub(crate) leave_copies: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Mounts {
    #[command(flatten)]
    pub(crate) master: super::Master,

    /// List the mounts of all machines, with state, build and crashes
    #[arg(long)]
    pub(crate) all: bool,

    /// End the alarms about that machine's mounts: acknowledge crashes, and stop expecting missing ones
    #[arg(long, value_name = "MACHINE", conflicts_with_all = ["all", "json"])]
    pub(crate) clear: Option<String>,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Reload {
    /// The mount point [default: every mount of this machine]
    pub(crate) dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct SyncMount {
    /// A path in the mount [default: every mount of this machine]
    pub(crate) dir: Option<PathBuf>,
    /// Time to wait for each mount
    #[arg(long, default_value = "75s", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Conflicts {
    #[command(subcommand)]
    pub(crate) settle: Option<Settle>,
    /// A path in the mount [default: the current mount, or else every mount of this machine]
    pub(crate) dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Settle {
    /// Move files that were set aside to their places
    Take {
        /// Files that `dfs conflicts` lists, or their folders
        #[arg(required = true)]
        paths: Vec<PathBuf>,
        /// Overwrite the files that are in those places now
        #[arg(long)]
        replace: bool,
    },
    /// Remove files that were set aside
    Discard {
        /// Files that `dfs conflicts` lists, or their folders
        #[arg(required = true)]
        paths: Vec<PathBuf>,
    },
}

#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct Up {
    /// The mount point: an empty or new directory [default: ~/dfs]
    pub(crate) dir: Option<PathBuf>,

    /// Folder for data, settings and logs [default: one for each DIR in ~/.local/state/dfs]
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,

    /// Number of masters: 1, 3 or 5 [default: as before, or 1]
    #[arg(long, value_name = "N", value_parser = super::master::parse_count)]
    pub(crate) masters: Option<u8>,

    /// Number of minions [default: as before, or 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=99))]
    pub(crate) minions: Option<u8>,

    /// Copies of every block [default: as before, or one on each minion up to 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u8).range(1..=i64::from(COPIES_MAX)))]
    pub(crate) copies: Option<u8>,

    /// Serve the status page and Prometheus metrics, without a login, at HOST:PORT or on a free
    /// loopback port, until `dfs down`
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) metrics: Option<Option<MetricsAddress>>,

    /// Start no mount; `dfs put` and `dfs get` need none. DIR then only names the cluster
    #[arg(long)]
    pub(crate) no_mount: bool,

    /// Continue as with --no-mount if this machine refuses the mount, for scripts/quickstart
    #[arg(long, hide = true)]
    pub(crate) try_mount: bool,
}

#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct Down {
    /// The cluster's mount point [default: that of this user's only running cluster]
    pub(crate) dir: Option<PathBuf>,

    /// The cluster's data folder
    #[arg(long)]
    pub(crate) data: Option<PathBuf>,

    /// Also delete the cluster with all files stored in it
    #[arg(long)]
    pub(crate) wipe: bool,
}
