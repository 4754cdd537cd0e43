//! Arguments of `dfs up` and `dfs down`.

use clap::{Args, value_parser};
use dfs_host::monitor::MetricsAddress;
use dfs_proto::block::COPIES_MAX;
use std::path::PathBuf;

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
