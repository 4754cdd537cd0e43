//! Arguments of `dfs machine`, `dfs disk` and `dfs events`.

use super::{Listing, master::Master};
use clap::{Args, Subcommand};
use dfs_host::settings::parse_period;
use std::{ffi::OsString, path::PathBuf, time::Duration};

/// Subcommands of `dfs machine`.
#[derive(Debug, Subcommand)]
pub(crate) enum Machines {
    /// List each machine with its state, roles, addresses and build
    List(MachineList),
    /// Reboot this machine as soon as the cluster can spare it
    ///
    /// The masters reserve the stop until the machine is back and has caught up, so any number of
    /// machines may run this at once. The exit code is 4 if waiting cannot help.
    Reboot(Reserving),
    /// Run a command, such as an upgrade, as soon as the cluster can spare this machine
    ///
    /// The masters reserve the machine meanwhile. After the command, daemons with a replaced program
    /// or library restart, and such mounts are reloaded. Without a command, only that happens.
    Run(Run),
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
pub(crate) struct MachineList {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// Exit with 4 unless each machine is up or idle, and all daemons and mounts have one build
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Reserving {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Continue if waiting cannot help, as on a lone master; programs then wait for this machine
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Run {
    #[command(flatten)]
    pub(crate) reserving: Reserving,

    /// The program and its arguments, after --
    #[arg(trailing_var_arg = true)]
    pub(crate) command: Vec<OsString>,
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

    /// Wait until it can, unless waiting cannot help; then reserve the stop for 5 minutes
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
    /// List the disks of all machines, or of one
    List(DiskList),
    /// Store blocks in one more directory of this machine, or accept a repaired or replaced disk
    Add(DiskAdd),
    /// Move a disk's blocks to the other disks of this machine, while it serves
    Drain(DiskDrain),
    /// Cancel a disk's drain
    Undrain(DiskNamed),
    /// Stop using a directory of this machine, so that its disk can be unmounted; deletes nothing
    Remove(DiskRemove),
}

#[derive(Debug, Args)]
pub(crate) struct DiskList {
    #[command(flatten)]
    pub(crate) listing: Listing,

    /// The host name, as `dfs machine list` shows it
    pub(crate) machine: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct DiskAdd {
    #[command(flatten)]
    pub(crate) disk: DiskNamed,

    /// Then drain this data directory if it still works, and remove it
    #[arg(long, value_name = "OLD")]
    pub(crate) replace: Option<PathBuf>,

    /// Treat the disk as an SSD, which gets new data first [default: as the kernel says]
    #[arg(long, conflicts_with = "slow")]
    pub(crate) fast: bool,

    /// Treat the disk as a hard disk, which gets older data
    #[arg(long)]
    pub(crate) slow: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DiskDrain {
    #[command(flatten)]
    pub(crate) disk: DiskNamed,

    /// Wait until the disk is empty, and name each obstacle
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct DiskRemove {
    #[command(flatten)]
    pub(crate) disk: DiskNamed,

    /// Remove it even if it has blocks that cannot be read and have no other copy
    #[arg(long)]
    pub(crate) lose_blocks: bool,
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
