//! The command line of `dfs`.

use clap::{Args, Parser, Subcommand};
use dfs_host::settings::{UnitError, parse_bytes, parse_duration, parse_timeout};
use dfs_proto::id::FilesystemId;
use std::{num::ParseIntError, path::PathBuf, time::Duration};

const EXIT_CODES: &str = "\
Exit codes:
  0  done; for `status`: the master answered
  1  refused or not found; the message says why
  2  the command line is wrong
  3  no master answered in time
  4  `status --check`: the cluster needs attention
`check` has its own codes, which add up as in fsck(8):
  0  all is well
  1  faults were repaired
  4  faults remain
  8  the check is incomplete, or no master answered";

/// Inspect, administer and mount a dfs file system.
#[derive(Debug, Parser)]
#[command(name = "dfs", version = dfs_host::version::get(), after_help = EXIT_CODES)]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show cluster health: minions, under-replicated blocks, sessions, alarms
    Status(Status),
    /// List a directory
    Ls(Ls),
    /// Show the attributes of a file or directory
    Stat(Named),
    /// Show the layout of a file: extents, blocks, replicas by minion
    Locate(Named),
    /// Explain why access to a file is blocked, and suggest a remedy
    Why(Named),
    /// Verify metadata and replicas, and optionally repair faults
    Check(Check),
    /// Limit the bytes and inodes in a directory tree
    #[command(subcommand)]
    Quota(Quota),
    /// Set the number of copies for a directory tree
    #[command(subcommand)]
    Policy(Policy),
    /// List minions, or decommission one: drain it, stop it, remove it
    #[command(subcommand)]
    Minion(Minion),
    /// Write a snapshot of the master's metadata to a file; block data is not included
    Backup(Backup),
    /// Create a master's data folder from a backup
    Restore(Restore),
    /// Mount the file system on a directory
    Mount(Mount),
    /// Detach a mount, even if its daemon is dead or busy
    Umount(Umount),
    /// List the mounts on this machine and their blocked operations
    Mounts(Mounts),
}

/// Options that select the master.
#[derive(Debug, Args)]
pub(crate) struct Master {
    /// Master addresses, separated by commas [default, in order: the path's mount, DFS_MASTER, the
    /// current directory's mount, 127.0.0.1:7400 if a master listens there, the only cluster on
    /// this machine]
    #[arg(long, value_name = "ADDR", value_delimiter = ',')]
    pub(crate) master: Vec<String>,

    /// Time to wait for a reply
    #[arg(long, default_value = "900ms", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
pub(crate) struct Status {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,

    /// Exit with 4 unless the cluster is healthy
    #[arg(long)]
    pub(crate) check: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Ls {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Path below a mount or, with --master or DFS_MASTER, absolute in the file system
    #[arg(default_value = ".")]
    pub(crate) path: PathBuf,

    /// Print entries in directory order as they arrive, without buffering
    #[arg(short = 'U', long)]
    pub(crate) unsorted: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Named {
    #[command(flatten)]
    pub(crate) master: Master,

    /// Path below a mount or, with --master or DFS_MASTER, absolute in the file system
    pub(crate) path: PathBuf,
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

/// Subcommands of `dfs quota`.
#[derive(Debug, Subcommand)]
pub(crate) enum Quota {
    /// Set or change a directory's quota; omitted limits stay unchanged
    Set(QuotaSet),
    /// Show the quotas that a path counts against, nearest first
    Show(Named),
    /// List all quotas
    List(QuotaList),
    /// Remove a directory's quota
    Remove(Named),
}

#[derive(Debug, Args)]
pub(crate) struct QuotaSet {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Maximum bytes in the tree, before replication, like 10GiB; `none` for no limit
    #[arg(long, value_name = "SIZE", value_parser = parse_limit, required_unless_present = "inodes")]
    pub(crate) bytes: Option<Limit>,

    /// Maximum files, directories and links in the tree, including its root; `none` for no limit
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    pub(crate) inodes: Option<Limit>,
}

#[derive(Debug, Args)]
pub(crate) struct QuotaList {
    #[command(flatten)]
    pub(crate) master: Master,
}

/// Subcommands of `dfs policy`.
#[derive(Debug, Subcommand)]
pub(crate) enum Policy {
    /// Set the number of copies for new and existing files in a directory tree
    Set(PolicySet),
    /// Show the policy that applies to a path
    Show(Named),
    /// List all policies
    List(PolicyList),
    /// Remove a directory's policy, so that it inherits its parent's
    Remove(Named),
}

#[derive(Debug, Args)]
pub(crate) struct PolicySet {
    #[command(flatten)]
    pub(crate) named: Named,

    /// Copies of each block, capped at the number of minions
    #[arg(long, value_name = "NUMBER")]
    pub(crate) copies: u32,

    /// Minimum copies required for a write [default: 2, capped at --copies]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) copies_min: Option<u32>,
}

#[derive(Debug, Args)]
pub(crate) struct PolicyList {
    #[command(flatten)]
    pub(crate) master: Master,
}

/// Subcommands of `dfs minion`.
#[derive(Debug, Subcommand)]
pub(crate) enum Minion {
    /// List the minions, as `dfs status` does
    List(MinionList),
    /// Stop placing blocks on a minion, and copy its blocks to other minions
    Drain(MinionDrain),
    /// Return a draining or drained minion to service
    Undrain(MinionNamed),
    /// Remove a minion that is drained and stopped, or permanently dead
    Remove(MinionRemove),
}

#[derive(Debug, Args)]
pub(crate) struct MinionList {
    #[command(flatten)]
    pub(crate) master: Master,
}

#[derive(Debug, Args)]
pub(crate) struct MinionNamed {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The minion's number, as `dfs minion list` shows it
    pub(crate) minion: u32,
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

/// A limit, or none.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn parse_limit(text: &str) -> Result<Limit, UnitError> {
    match text {
        "none" => Ok(Limit(None)),
        size => parse_bytes(size).map(|bytes| Limit(Some(bytes))),
    }
}

fn parse_count(text: &str) -> Result<Limit, ParseIntError> {
    match text {
        "none" => Ok(Limit(None)),
        number => number.parse().map(|number| Limit(Some(number))),
    }
}

#[derive(Debug, Args)]
pub(crate) struct Backup {
    #[command(flatten)]
    pub(crate) master: Master,

    /// The backup file to create; must not exist
    pub(crate) file: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// The backup file
    pub(crate) file: PathBuf,

    /// Data folder to create; must be empty or absent
    #[arg(long)]
    pub(crate) data: PathBuf,

    /// Expected file system id, as `dfs status` shows it; any other is refused
    #[arg(long, value_name = "ID")]
    pub(crate) filesystem: Option<FilesystemId>,
}

#[derive(Debug, Args)]
pub(crate) struct Mount {
    /// An empty directory
    pub(crate) dir: PathBuf,

    /// Addresses of the masters, separated by commas
    #[arg(
        long,
        env = "DFS_MASTER",
        value_name = "ADDR",
        default_value = "127.0.0.1:7400"
    )]
    pub(crate) master: String,

    /// Mount options, separated by commas, as for mount(8)
    #[arg(short, value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,

    /// Time to wait for the mount to respond
    #[arg(long, default_value = "20s", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,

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

    /// Time to wait for the mount to flush its dirty data
    #[arg(long, default_value = "60s", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Duration,

    /// Wait this long for programs to leave a busy mount, then flush their writes and disconnect them
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with_all = ["force", "lazy"])]
    pub(crate) grace: Option<Duration>,
}

#[derive(Debug, Args)]
pub(crate) struct Mounts {
    /// Print JSON
    #[arg(long)]
    pub(crate) json: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent_and_documents_its_exit_codes() {
        Line::command().debug_assert();
        let help = Line::command().render_help().to_string();
        assert!(help.contains("Exit codes:"), "{help}");
    }

    #[test]
    fn a_quota_has_a_limit() {
        let line = |text: &str| Line::try_parse_from(text.split(' '));
        assert!(line("dfs quota set /a").is_err());
        assert!(line("dfs quota set /a --bytes 10x").is_err());
        let set = line("dfs quota set /a --bytes 10G --inodes none").expect("is right");
        let Command::Quota(Quota::Set(set)) = set.command else {
            panic!("{set:?}");
        };
        let limits = (set.bytes, set.inodes);
        assert_eq!(limits, (Some(Limit(Some(10 << 30))), Some(Limit(None))));
    }
}
