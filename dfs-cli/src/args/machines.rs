//! Arguments of `dfs machine`, `dfs disk` and `dfs events`.

use super::{Listing, master::Master};
use clap::{Args, Subcommand};
use dfs_host::settings::parse_period;
use std::{path::PathBuf, time::Duration};

/// Subcommands of `dfs machine`.
#[derive(Debug, Subcommand)]
pub(crate) enum Machines {
    /// List each machine with its state, roles, addresses and build
    List(Listing),
    /// Say whether a machine can be stopped now; exit with 4 if not
    ///
    /// It can if a majority of the masters, enough minions for writes, and enough copies of all data
    /// stay in service. Machines that are away count as stopped.
    CanStop(CanStop),
    /// Announce that a machine will be stopped: no repair starts, and no alarm is raised
    ///
    /// The absence ends when the machine has stopped and returned, or after its time. A clean shutdown
    /// announces 10 minutes by itself.
    Away(Away),
    /// End an absence early
    Back(MachineNamed),
    /// Remove a machine, running or lost: move its data, remove its master and revoke its identities
    ///
    /// The command waits for the data, and can be interrupted and repeated. For a stolen machine, use
    /// `dfs revoke`.
    Retire(Retire),
}

#[derive(Debug, Args)]
pub(crate) struct MachineNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The host name, as `dfs machine list` shows it [default: this machine]
    pub(crate) machine: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct CanStop {
    #[command(flatten)]
    pub(crate) one: MachineNamed,

    /// Wait until it can, unless waiting cannot help
    #[arg(long)]
    pub(crate) wait: bool,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Away {
    #[command(flatten)]
    pub(crate) one: MachineNamed,

    /// The longest time of the absence, up to 7d
    #[arg(long = "for", default_value = "30m", value_name = "TIME", value_parser = parse_period)]
    pub(crate) time: Duration,

    /// First wait until the machine can be stopped
    #[arg(long)]
    pub(crate) wait: bool,

    /// Announce it even if the machine cannot be stopped safely
    #[arg(long, conflicts_with = "wait")]
    pub(crate) force: bool,

    /// The machine is shutting down now
    #[arg(long, hide = true)]
    pub(crate) at_shutdown: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Retire {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The host name, as `dfs machine list` shows it
    pub(crate) machine: String,

    /// Retire a lost machine even if blocks have no other copy
    #[arg(long)]
    pub(crate) lose_blocks: bool,
}

/// Subcommands of `dfs disk`.
#[derive(Debug, Subcommand)]
pub(crate) enum Disk {
    /// Store blocks in one more directory of this machine, or accept a replaced disk; restarts the minion
    Add(DiskNamed),
    /// Stop using a directory of this machine, if its blocks have copies elsewhere; restarts the minion
    Remove(DiskNamed),
}

#[derive(Debug, Args)]
pub(crate) struct DiskNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The data directory on the mounted disk
    pub(crate) dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Events {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// Print this many of the latest events; the masters retain 10,000
    #[arg(long, short = 'n', default_value_t = 50, value_name = "N")]
    pub(crate) count: usize,
}
