//! Arguments of the commands that inspect and maintain the cluster.

use super::{master::Master, trust::Listing};
use clap::{Args, Subcommand};
use dfs_host::settings::{mistaken_for_months, parse_duration, parse_interval, parse_period};
use dfs_proto::{
    id::FilesystemId,
    service::{ColdAfter, ColdRule},
};
use std::{num::NonZeroUsize, path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Also list every master, minion, standby copy and session
    #[arg(long, short = 'v', alias = "verbose")]
    pub(crate) details: bool,

    /// Exit with 4 unless the cluster is healthy
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Console {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Port on 127.0.0.1 [default: 7490, or any free port if that is taken]
    #[arg(long)]
    pub(crate) port: Option<u16>,

    /// Reuse the secret in this file, or create it, so that bookmarks outlast this run
    #[arg(long, value_name = "FILE")]
    pub(crate) secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct Top {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Time between updates
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = parse_period)]
    pub(crate) interval: Duration,

    /// Print this many updates and exit [default: run until interrupted]
    #[arg(long, short = 'n', value_name = "N")]
    pub(crate) count: Option<NonZeroUsize>,

    /// Print one line of JSON for each update
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Check {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Repair faults and wait for completion; without this, damaged replicas are still replaced in
    /// the background
    #[arg(long)]
    pub(crate) repair: bool,

    /// Check only the presence and length of replicas; read no data
    #[arg(long)]
    pub(crate) quick: bool,

    /// Run at full speed; do not yield to other I/O
    #[arg(long)]
    pub(crate) hurry: bool,

    /// Print the findings as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// Subcommands of `dfs minion`.
#[derive(Debug, Subcommand)]
pub(crate) enum Minion {
    /// List the minions with their state and free space
    List(Listing),
    /// Stop placing blocks on a minion, and copy its blocks to other minions
    Drain(MinionDrain),
    /// Return a draining or drained minion to service
    Undrain(MinionNamed),
    /// Remove a minion that is drained and stopped, or permanently dead
    Remove(MinionRemove),
}

#[derive(Debug, Args)]
pub(crate) struct MinionNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The minion's host name or number, as `dfs minion list` shows them
    pub(crate) minion: String,
}

#[derive(Debug, Args)]
pub(crate) struct MinionDrain {
    #[command(flatten)]
    pub(crate) one: MinionNamed,

    /// Wait until the minion is drained, and show progress
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MinionRemove {
    #[command(flatten)]
    pub(crate) one: MinionNamed,

    /// Remove even if blocks have no other copy; they are lost unless the minion returns
    #[arg(long)]
    pub(crate) lose_blocks: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The backup file to create, which must not exist; with --every, a folder
    #[arg(required_unless_present = "unschedule")]
    pub(crate) file: Option<PathBuf>,

    /// Repeat with a systemd timer on this machine; twice this time without a backup raises an alarm
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    pub(crate) every: Option<Duration>,

    /// The number of scheduled backups to retain
    #[arg(long, value_name = "N", default_value = "14", requires = "every")]
    pub(crate) keep: NonZeroUsize,

    /// Install no timer: another scheduler repeats this command
    #[arg(long, requires = "every")]
    pub(crate) no_timer: bool,

    /// Fail unless the folder is on the file system with this mount point; the timer passes it
    #[arg(long, hide = true, requires = "every")]
    pub(crate) mounted_at: Option<PathBuf>,

    /// Remove this machine's timer, and the alarm
    #[arg(long, conflicts_with_all = ["file", "every"])]
    pub(crate) unschedule: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file
    pub(crate) file: PathBuf,

    /// Data folder to create; must be empty or absent
    #[arg(long)]
    pub(crate) data: PathBuf,

    /// Expected file system id, as `dfs status --details` shows it; any other is refused
    #[arg(long, value_name = "ID")]
    pub(crate) filesystem: Option<FilesystemId>,

    /// Let the master replace standby copies with later changes, which are then lost
    #[arg(long)]
    pub(crate) discard_newer: bool,

    /// File written by `dfs authority export`; without an authority, all machines must join again
    #[arg(long, value_name = "FILE")]
    pub(crate) authority: Option<PathBuf>,

    /// Folder in which the master will expect its authority, if its settings name one
    #[arg(long, value_name = "DIR")]
    pub(crate) authority_folder: Option<PathBuf>,
}

/// Subcommands of `dfs master`. `dfs invite master` adds one.
#[derive(Debug, Subcommand)]
pub(crate) enum Masters {
    /// Show which master leads, and how far the others lag
    List(Listing),
    /// Make a master the leader
    Lead(MasterNamed),
    /// Remove a master from the group; its process exits
    Remove(MasterNamed),
    /// After a rollback has stopped the masters: continue from this machine's state
    Keep {
        /// Continue even though another master has a newer state, which is then lost
        #[arg(long)]
        discard_newer: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct MasterNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// A master's name, address or id, as `dfs master list` shows them
    pub(crate) name: String,
}

/// Subcommands of `dfs cold`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cold {
    /// Show the settings, the coded data and the progress
    Show(ColdShow),
    /// Set the time without a change after which a file's blocks are coded
    After(ColdAge),
    /// Let stripes survive fewer lost racks than copies do, so that they can be wider
    RackLosses(ColdRacks),
}

#[derive(Debug, Args)]
pub(crate) struct ColdShow {
    #[command(flatten)]
    pub(crate) master: Master,
    /// First wait until no block is due or being converted
    #[arg(long)]
    pub(crate) wait: bool,
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ColdAge {
    #[command(flatten)]
    pub(crate) master: Master,
    /// A time like 30d or 0s; `auto` for a week above 50 % full and an hour above 75 %; or `never`
    #[arg(value_parser = parse_age)]
    pub(crate) age: ColdAfter,
}

#[derive(Debug, Args)]
pub(crate) struct ColdRacks {
    #[command(flatten)]
    pub(crate) master: Master,
    /// The racks that may be lost at once, or `auto` for as many as copies survive
    #[arg(value_parser = parse_losses)]
    pub(crate) racks: Losses,
}

/// A number of losses, or `None` for the default.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Losses(pub(crate) Option<u32>);

fn parse_age(text: &str) -> Result<ColdAfter, String> {
    match text.trim().to_lowercase().as_str() {
        "auto" => Ok(ColdAfter::Auto),
        "never" => Ok(ColdAfter::Never),
        // A bare number would count as seconds, and code everything.
        bare if bare.parse::<f64>().is_ok_and(|number| number != 0.0) => {
            Err(format!("add a unit, as in {bare}d"))
        }
        _ if let Some(why) = mistaken_for_months(text, f64::MAX) => Err(why),
        _ => parse_duration(text)
            .map(ColdAfter::Age)
            .map_err(|error| format!("{error}; or write `auto` or `never`")),
    }
}

fn parse_losses(text: &str) -> Result<Losses, &'static str> {
    match text.trim() {
        "auto" => Ok(Losses(None)),
        number => number
            .parse()
            .map(|number| Losses(Some(number)))
            .map_err(|_| "write a whole number, or `auto`"),
    }
}

pub(super) fn parse_rule(text: &str) -> Result<ColdRule, &'static str> {
    match text.trim().to_lowercase().as_str() {
        "auto" => Ok(ColdRule::Auto),
        "now" => Ok(ColdRule::Now),
        "never" => Ok(ColdRule::Never),
        _ => Err(
            "write `never`, `now` or `auto`; `dfs cold after` sets an age for the whole cluster",
        ),
    }
}
