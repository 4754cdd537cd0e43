//! The command line of `dfs`: the list of commands, with one file for each group's arguments.

mod cluster;
mod examples;
mod files;
mod help;
mod local;
mod machines;
mod master;
mod offsite;
mod parse;
mod snapshots;
mod tools;
mod trust;
mod volumes;

pub(crate) use cluster::{
    Backup, Check, Cold, Console, MasterNamed, Masters, Minion, MinionDrain, MinionNamed,
    MinionRemove, Restore, Status, Top,
};
pub(crate) use examples::{Example, examples_of};
pub(crate) use files::{
    Cat, CopyOptions, Du, Get, Grouping, Ls, Named, Policy, PolicySet, Put, Quota, QuotaList,
    QuotaRemove, QuotaSet, RemoveOptions, Rm, Shown,
};
pub(crate) use local::{Conflicts, Down, Mount, Mounts, Reload, Settle, SyncMount, Umount, Up};
pub(crate) use machines::{
    Away, CanStop, Disk, DiskAdd, DiskDrain, DiskList, DiskNamed, DiskRemove, Events, MachineList,
    MachineNamed, Machines, Reserving, Retire, Run,
};
pub(crate) use master::Master;
pub(crate) use offsite::{
    Offsite, OffsiteInit, OffsiteJoin, OffsiteRestore, OffsiteRun, OffsiteSchedule,
};
pub(crate) use snapshots::{
    CloneTree, Diff, History, Snapshot, SnapshotCreate, SnapshotRemove, Undo,
};
pub(crate) use tools::{Bench, Candidates, Completions, Manual, Shell};
pub(crate) use trust::{
    Authority, AuthorityExport, AuthorityIssuer, Guest, Identity, IdentityAdd, IdentityConfirm,
    IdentitySet, Init, Invite, Join, Listing, Machine, Revoke, Rights,
};
pub(crate) use volumes::{Kubernetes, Volumes, VolumesEnable, VolumesImport, VolumesRestore};

#[cfg(test)]
pub(crate) use examples::EXAMPLES;

use clap::{Parser, Subcommand};
use std::path::PathBuf;

const EXIT_CODES: &str = "\
Exit codes:
  0  done; for `status`: the master answered
  1  refused or not found; the message says why
  2  the command line is wrong
  3  no master answered in time
  4  `status --check`: the cluster needs attention
`check` has its own codes; see `dfs check --help`.";

const STATUS_EXIT_CODES: &str = "\
Exit codes:
  0  the master answered
  1  the master refused
  3  no master answered in time
  4  with --check: the cluster needs attention";

const CHECK_EXIT_CODES: &str = "\
Exit codes:
  0  all is well
  1  faults were repaired
  4  faults remain
  8  the check is incomplete, or no master answered
The codes add up, as in fsck(8).";

/// Inspect, administer and mount a dfs file system.
#[derive(Debug, Parser)]
#[command(name = "dfs", version = dfs_host::version::get(), after_help = EXIT_CODES)]
pub(crate) struct Line {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Folder with tls.crt, tls.key and ca.crt, or "none" [default: ~/.config/dfs, then this machine's]
    #[arg(
        long = "identity",
        global = true,
        value_name = "DIR",
        env = "DFS_IDENTITY"
    )]
    pub(crate) identity_folder: Option<PathBuf>,
}

/// The subcommands. `help.rs` assigns each one to a group.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a private cluster on this machine and mount it; also restarts one after a crash
    Up(Up),
    /// Flush, unmount and stop a cluster of `dfs up`
    Down(Down),
    /// Create a secure file system on this machine, or secure the one whose master runs here
    Init(Init),
    /// Add this machine to a file system, with a token from `dfs init` or `dfs invite`
    ///
    /// The command verifies the master, stores the identities, completes the settings in /etc/dfs, and
    /// starts the daemons. A machine that already has the token's roles stays unchanged. A reinstalled
    /// machine takes the place of the silent one with its name.
    Join(Join),
    /// Print the command that admits one more machine
    Invite(Invite),
    /// List the admitted identities, or change their rights
    #[command(subcommand)]
    Identity(Identity),
    /// Cut off a machine or an identity permanently
    Revoke(Revoke),
    /// List the last 10,000 joins, revocations and changes of rights and settings
    Audit(Listing),
    /// Save or renew the key behind all certificates, or delegate to an external issuer
    #[command(subcommand)]
    Authority(Authority),
    /// Show the cluster's health and space, and each problem with its remedy
    #[command(after_help = STATUS_EXIT_CODES)]
    Status(Status),
    /// Watch operations, bytes and latency by mount, minion and directory
    Top(Top),
    /// Serve a console for a browser: health, machines, space, activity, history and events
    ///
    /// It listens on loopback until you interrupt it, and prints an address with a secret. It shows what your
    /// identity may see, and changes nothing.
    Console(Console),
    /// List a directory
    Ls(Ls),
    /// Copy local files into the file system, without a mount
    ///
    /// Each file appears whole or not at all. After exit code 0, all of them are durable.
    Put(Put),
    /// Copy files out of the file system, without a mount
    ///
    /// Each file appears whole or not at all.
    Get(Get),
    /// Print files, without a mount
    Cat(Cat),
    /// Remove files without a mount; `dfs undo` brings them back
    Rm(Rm),
    /// Show the attributes of a file or directory
    Stat(Shown),
    /// Show the layout of a file: extents, blocks, replicas by minion
    Locate(Shown),
    /// Explain why access to a file is blocked, and suggest a remedy
    Why(Shown),
    /// Bring back removed files, or an earlier state of a file or directory
    ///
    /// A removed file or tree returns as it was. In a directory that exists, the removals of the last
    /// command or shell loop return, and other removals and replaced files are listed.
    /// Nothing is overwritten, and no data is copied. Times are local.
    Undo(Undo),
    /// List the removed names of a directory, or the versions of a file
    History(History),
    /// List the names that differ between two instants; reads no content
    Diff(Diff),
    /// Copy a tree of one instant, without copying its data
    Clone(CloneTree),
    /// List, take or name snapshots, or set how many are kept
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Delete a path's removed files and old contents from all snapshots, to free their space
    Forget(Named),
    /// Verify metadata and replicas, and optionally repair faults
    #[command(after_help = CHECK_EXIT_CODES)]
    Check(Check),
    /// Sum the bytes and files of a tree by subdirectory or by owner, largest first
    ///
    /// The master walks the tree with your permissions. Bytes are those of one copy, without holes and
    /// snapshots, and a file with several names counts once. The line `.` has the directory's own files.
    /// Unreadable directories are named and left out, and the exit code is then 1.
    Du(Du),
    /// Limit the bytes and inodes in a directory tree
    #[command(subcommand)]
    Quota(Quota),
    /// Set the number of copies for a directory tree
    #[command(subcommand)]
    Policy(Policy),
    /// Compress and erasure-code data that no longer changes
    ///
    /// New data has copies. Minions turn cold blocks into stripes that survive as many losses in less
    /// space. `dfs policy set --cold` overrides the age for a directory.
    /// After any setting, also `never`, masters of 0.2.0 refuse the file system.
    #[command(subcommand)]
    Cold(Cold),
    /// List the machines, reboot or upgrade this one safely, or retire one
    #[command(subcommand)]
    Machine(Machines),
    /// List the disks, or add, empty or remove one of this machine's
    #[command(subcommand)]
    Disk(Disk),
    /// Print what has happened to machines, masters, disks, repairs and alarms
    Events(Events),
    /// List minions, or decommission one: drain it, stop it, remove it
    #[command(subcommand)]
    Minion(Minion),
    /// List the masters, hand over the lead, or remove a master
    #[command(subcommand)]
    Master(Masters),
    /// Back up all files, encrypted, to a folder, SFTP or S3, or restore them
    #[command(subcommand)]
    Offsite(Offsite),
    /// Write an image of the master's metadata to a file; block data is not included
    Backup(Backup),
    /// Create a master's data folder from a backup
    ///
    /// Changes since the backup are lost. While minions have standby copies, `dfs-master recover` loses
    /// less. After the master's start, run `dfs identity confirm --all`.
    Restore(Restore),
    /// Mount the file system on a directory
    Mount(Mount),
    /// Detach a mount, even if its daemon is dead or busy
    Umount(Umount),
    /// List the mounts on this machine and their blocked operations, or those of all machines
    Mounts(Mounts),
    /// Replace a mount's program and reread its settings; open files and locks stay
    ///
    /// Programs pause for a moment. A refusal names its reason, and the mount works as before.
    Reload(Reload),
    /// Make all changes of a mount durable; a bare `sync` does not reach dfs
    ///
    /// Fails if a change is lost, is set aside, or cannot reach the cluster.
    Sync(SyncMount),
    /// List late changes that were set aside, and take or discard them
    Conflicts(Conflicts),
    /// Provide volumes to Docker and Podman
    #[command(subcommand)]
    Volumes(Volumes),
    /// Print the manifests of the Kubernetes driver, for `kubectl apply -f -`
    ///
    /// The first run creates the directory of the volumes, and two identities that are limited to it.
    /// Repeat it on the same machine to upgrade the driver.
    Kubernetes(Kubernetes),
    /// Measure the speed of a directory for about a minute, and compare it with normal figures
    ///
    /// The tests cover large and small files, names and fsync. They write at most 4.5 GiB and less
    /// than half of the free space. Their folder is removed at the end, also after Ctrl-C.
    Bench(Bench),
    /// Print the script that completes commands, paths, minions and identities in a shell
    Completions(Completions),
    /// Print the completions of a command line, for the scripts of `dfs completions`
    #[command(hide = true)]
    Candidates(Candidates),
    /// Write all man pages and completion scripts, for a package
    #[command(hide = true)]
    Manual(Manual),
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
        let expected = (Some(files::Limit(Some(10 << 30))), Some(files::Limit(None)));
        assert_eq!(limits, expected);
    }
}
