//! Errors of the `dfs` command, with their messages, remedies and exit codes.

use dfs_proto::{
    error::FsError,
    id::{FilesystemId, MinionId},
};
use std::{io, path::PathBuf, time::Duration};

/// The last words of the reason of [`Failure::Unreachable`] when an open link has failed.
pub(crate) const NO_REPLY: &str = "; the request got no reply";

/// The state of masters that do not serve a command. It decides the advice.
#[derive(Debug)]
pub(crate) enum Outage {
    /// None has answered. The text says why their addresses were chosen.
    Silent(String),
    /// Some answer, but none leads.
    Leaderless,
    /// The reason ends with alarms, which have their own remedies.
    Explained,
}

fn unreachable(why: &str, outage: &Outage) -> String {
    match outage {
        Outage::Explained => why.to_owned(),
        Outage::Leaderless => format!(
            "{why}\nStart the silent masters with {}, or repair their network.\n\
             If they are lost for good: dfs-master recover --help",
            dfs_host::report::advice::start("master")
        ),
        Outage::Silent(asked) => format!(
            "no master answers: {why}\nasked because {asked}; check that dfs-master runs there \
             (`dfs up` restarts its own), or name another with --master"
        ),
    }
}

/// The reason for a failure that a later attempt may overcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Cause {
    /// The leader has closed the link, or no longer leads.
    Failover,
    /// No leader or mount has answered in time.
    Silence,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// No master answered.
    #[error("{}", unreachable(why, outage))]
    Unreachable {
        /// The error of each attempt.
        why: String,
        outage: Outage,
        /// Whether an open link has failed, or none was found.
        cause: Cause,
    },
    /// These masters fell silent during a copy or removal.
    #[error(
        "no master answers at {0} any more, so the work is incomplete; see `dfs status`, and repeat the command"
    )]
    Abandoned(String),
    /// A copy or removal has waited this long without any progress.
    #[error("nothing has moved for {} s, so the work is incomplete; `dfs status` shows missing or full minions, and --timeout waits longer", .0.as_secs())]
    Stalled(Duration),
    /// The operands do not fit the command.
    #[error("{0}")]
    Usage(&'static str),
    /// Some files have failed, and each failure is printed already.
    #[error("some files have failed")]
    Reported,
    /// A mount has not answered in time. The text has the remedy.
    #[error("{0}")]
    SilentMount(String),
    /// The command names no master, and discovery found more than one.
    #[error("this machine uses several masters; choose one:\n  {}", .0.join("\n  "))]
    SeveralClusters(Vec<String>),
    /// The identity is missing, unusable or rejected.
    #[error("{0}")]
    Untrusted(String),
    /// A request that cannot be served now. The text has the remedy.
    #[error("{0}")]
    Declined(String),
    /// The cluster needs a machine or disk now.
    #[error("{0}")]
    Needed(String),
    /// The token is malformed.
    #[error(transparent)]
    Token(#[from] dfs_trust::BadToken),
    /// No address of the token answered.
    #[error(
        "no master answers: {0}\nthe token is unused; check the firewall, or get a token with \
         another address: dfs invite --advertise HOST"
    )]
    TokenUnreachable(String),
    /// A join failed before the master's decision arrived, or with an unusable answer.
    #[error("cannot join: {0}")]
    NotJoined(String),
    /// A key or certificate cannot be read or written.
    #[error(transparent)]
    Keys(#[from] dfs_trust::FileError),
    /// A daemon's settings file is invalid.
    #[error(transparent)]
    Settings(#[from] dfs_host::settings::SettingsError),
    /// The operator must act first.
    #[error(transparent)]
    Obstacle(#[from] Obstacle),
    /// A daemon did not start or stop.
    #[error("cannot {doing}: {why}")]
    Daemon {
        /// The attempted action.
        doing: String,
        /// The reason, and the place of the log.
        why: String,
    },
    /// A cluster's folder is locked or unusable.
    #[error(transparent)]
    Folder(#[from] dfs_host::folder::FolderError),
    /// The mount failed while `dfs down` stopped it.
    #[error("the cluster is stopped, but recent writes may be lost; see {}\n{why}", .log.display())]
    NotFlushed {
        /// The mount's log.
        log: PathBuf,
        /// The mount's last error.
        why: String,
    },
    /// An invalid address.
    #[error("{0}")]
    Address(#[from] dfs_proto::wire::NotAnAddress),
    /// The master refused.
    #[error("{what}: {source}")]
    Refused {
        /// The object of the request.
        what: String,
        /// The master's error.
        source: FsError,
    },
    /// An undo restored nothing, or not everything.
    #[error("{path}: {why}")]
    NotUndone {
        /// The path.
        path: String,
        /// The reason and the remedy.
        why: String,
    },
    /// A time on the command line cannot be read.
    #[error(transparent)]
    Time(dfs_host::times::TimeError),
    /// A text is neither a time nor the name of a snapshot.
    #[error(
        "{0:?} is not a local time, and no snapshot has this name: write 13:20, \"2026-12-24 18:00\", an age like 2h, or a name from `dfs snapshot list`"
    )]
    NotAnInstant(String),
    /// Another command cancelled the drain during the wait.
    #[error("minion {0} is no longer draining: it was undrained or removed")]
    NotDrained(MinionId),
    /// A relative path was given with an explicit master.
    #[error(
        "{} is not absolute: with --master (or DFS_MASTER), paths begin at the root of the file \
         system, like /home", .0.display()
    )]
    NotAbsolute(PathBuf),
    /// The path is outside all dfs mounts, and no master was named.
    #[error(
        "{} is not in a dfs mount: give a path below one (`dfs mounts` lists them), or \
         --master ADDR and a path that begins at the root of the file system", .0.display()
    )]
    NotMounted(PathBuf),
    /// A symbolic link points outside the file system.
    #[error("{link} is a link to {target}, which is outside of the file system")]
    LeadsOut {
        /// The link.
        link: String,
        /// The link's target.
        target: String,
    },
    /// Too many links in one path.
    #[error("{0}: too many symbolic links")]
    Loop(String),
    /// A local system call failed.
    #[error("cannot {doing}: {source}")]
    Machine {
        /// The attempted action.
        doing: String,
        /// The system's error.
        source: io::Error,
    },
    /// Mounting failed.
    #[error("cannot mount on {}: {why}", .dir.display())]
    CannotMount {
        /// The mount point.
        dir: PathBuf,
        /// The reason and the remedy.
        why: String,
    },
    /// `dfs up` may not mount on this machine.
    #[error(
        "{0}\n`dfs up --no-mount` starts a cluster for `dfs put` and `dfs get`, which need no mount"
    )]
    Unmountable(String),
    /// The path is not a dfs mount point.
    #[error("{} is not a dfs mount; `dfs mounts` lists them", .0.display())]
    NoMount(PathBuf),
    /// The mount is in use.
    #[error(
        "{} is in use{users}; stop using it, detach it anyway with `dfs umount --lazy`, or \
         disconnect its users with `dfs umount --force`, which loses unflushed writes", .dir.display()
    )]
    Busy {
        /// The mount.
        dir: PathBuf,
        /// The processes that use the mount, if known.
        users: String,
    },
    /// The mount could not be detached.
    #[error("cannot detach {}: {why}", .dir.display())]
    CannotUmount {
        /// The mount.
        dir: PathBuf,
        /// The reason.
        why: String,
    },
    /// The mount is detached, but its daemon is still flushing.
    #[error(
        "{} is detached, but after {} s its daemon (pid {pid}) is still flushing writes, or \
         serves a copy of the mount in a container or service: let it finish, or stop those", .dir.display(), .waited.as_secs()
    )]
    StillFlushing {
        /// The mount.
        dir: PathBuf,
        /// Its daemon.
        pid: u32,
        /// The time waited.
        waited: Duration,
    },
    /// The daemon of a detached mount ended with changes that the cluster lacks.
    #[error("{} is detached, but {why}", .dir.display())]
    Unsent {
        /// The mount.
        dir: PathBuf,
        /// The daemon's message, which names the files.
        why: String,
    },
    /// The daemon of a forcibly detached mount could not be killed.
    #[error("{} is detached, but its daemon (process {pid}) could not be killed", .dir.display())]
    NotEnded {
        /// The mount.
        dir: PathBuf,
        /// Its daemon.
        pid: u32,
    },
    /// The output file already exists.
    #[error("{} already exists: name another file", .0.display())]
    Exists(PathBuf),
    /// dfs-master failed to restore and has printed the reason.
    #[error("nothing was restored")]
    NotRestored,
    /// `bench` names no directory, and this many dfs mounts offer no clear default.
    #[error(
        "this machine has {0} dfs mounts: name the directory to measure, as in `dfs bench DIR`"
    )]
    NoDirectory(usize),
    /// A signal ended the command; the text states the fate of its files.
    #[error("interrupted; {0}")]
    Interrupted(String),
    /// The output pipe was closed. The exit code is 0.
    #[error("the output was closed")]
    OutputClosed,
    /// `check` found faults or is incomplete, or the program of `machine run` has failed.
    #[error("{said}")]
    Found {
        /// The summary.
        said: String,
        /// The exit code.
        code: u8,
    },
    /// `check` could not start or continue.
    #[error("the check could not be carried out: {0}")]
    Unchecked(Box<Failure>),
    /// `status --check` found the cluster unhealthy.
    #[error("the cluster needs attention")]
    NeedsAttention,
}

impl Failure {
    /// The cause, if another attempt may succeed.
    pub(crate) fn cause(&self) -> Option<Cause> {
        match self {
            Failure::Unreachable { cause, .. } => Some(*cause),
            Failure::Refused {
                source: FsError::NotLeader { .. } | FsError::Unavailable(_),
                ..
            } => Some(Cause::Failover),
            Failure::SilentMount(_) => Some(Cause::Silence),
            _ => None,
        }
    }

    /// The exit code, as `dfs --help` lists them.
    pub(crate) fn code(&self) -> u8 {
        match self {
            Failure::OutputClosed => 0,
            Failure::Address(_)
            | Failure::Usage(_)
            | Failure::Token(_)
            | Failure::Time(_)
            | Failure::NotAnInstant(_)
            | Failure::NotAbsolute(_)
            | Failure::NoDirectory(_) => 2,
            Failure::Unreachable { .. }
            | Failure::Abandoned(_)
            | Failure::SilentMount(_)
            | Failure::TokenUnreachable(_)
            | Failure::SeveralClusters(_) => 3,
            Failure::Needed(_) | Failure::NeedsAttention => 4,
            Failure::Interrupted(_) => 130,
            Failure::Found { code, .. } => *code,
            Failure::Unchecked(why) => match why.code() {
                0 => 0,
                2 => 2,
                _ => 8,
            },
            Failure::Refused { .. }
            | Failure::Untrusted(_)
            | Failure::NotJoined(_)
            | Failure::Keys(_)
            | Failure::Settings(_)
            | Failure::Obstacle(_)
            | Failure::Daemon { .. }
            | Failure::Folder(_)
            | Failure::NotFlushed { .. }
            | Failure::NotUndone { .. }
            | Failure::NotDrained(_)
            | Failure::NotMounted(_)
            | Failure::LeadsOut { .. }
            | Failure::Loop(_)
            | Failure::Machine { .. }
            | Failure::CannotMount { .. }
            | Failure::Unmountable(_)
            | Failure::NoMount(_)
            | Failure::Busy { .. }
            | Failure::CannotUmount { .. }
            | Failure::StillFlushing { .. }
            | Failure::Unsent { .. }
            | Failure::NotEnded { .. }
            | Failure::Exists(_)
            | Failure::Declined(_)
            | Failure::Stalled(_)
            | Failure::Reported
            | Failure::NotRestored => 1,
        }
    }
}

/// Wraps a local I/O error with the attempted action.
pub(crate) fn machine(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Failure {
    let doing = doing.into();
    move |source| match source.kind() {
        io::ErrorKind::BrokenPipe => Failure::OutputClosed,
        _ => Failure::Machine { doing, source },
    }
}

/// A state of the machine or the cluster that the operator must resolve.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("this command sets up the machine's daemons: run it with sudo")]
    NeedsRoot,
    #[error("the cluster in {} belongs to another user: run the command as that user", .0.display())]
    OtherOwner(PathBuf),
    #[error("the master at {0} has no socket on this machine: run `sudo dfs init` on its machine")]
    RemoteMaster(String),
    #[error("this machine has no master: run `sudo dfs init --close` on the master's machine")]
    NothingToClose,
    #[error(
        "this machine belongs to file system {0}: run `sudo dfs init` or `sudo dfs invite` on its \
         master's machine"
    )]
    Member(FilesystemId),
    #[error(
        "the token is for file system {theirs}, but {} belongs to file system {ours}; the token is \
         still valid. To leave that file system, stop its daemons and move that folder away",
        .folder.display()
    )]
    OtherFilesystem {
        folder: PathBuf,
        ours: FilesystemId,
        theirs: FilesystemId,
    },
    #[error("this machine runs the master: paste the line on the machine that should join")]
    OwnToken,
    #[error("{0:?} does not name exactly one of these masters; use its id:\n{1}")]
    UnknownMaster(String, String),
    #[error("{0} has not become the leader; `dfs master list` shows which master leads")]
    NotHandedOver(String),
    #[error(
        "this command needs the leader's socket: run it with sudo on {0}, or move the lead to this \
         machine with `dfs master lead`"
    )]
    LeaderElsewhere(String),
    #[error("`dfs init` cannot secure a cluster of `dfs up` with several masters")]
    QuickstartMasters,
    #[error("a secured cluster gets further masters from `dfs invite master`, on other machines")]
    SecuredQuickstart,
    #[error(
        "{0} holds the log of an earlier master, which may have the last changes: move it away"
    )]
    EarlierMaster(String),
    #[error("the master runs, but the leader does not list it: see {0}")]
    NotEnlisted(String),
    #[error("{0} has other files: name an empty folder, such as {0}/dfs")]
    DataInUse(String),
    #[error("the system deletes temporary files, such as those in {0}: name another data folder")]
    DataTemporary(String),
    #[error(
        "the user dfs cannot reach {0}: let it search the folders above (setfacl -m u:dfs:x), or \
         name another data folder"
    )]
    DataUnreachable(String),
    #[error(
        "port {0} is in use. If a daemon of this cluster runs there, name its socket with --master \
         or its folders with --data; otherwise set `listen` in {1}"
    )]
    PortInUse(u16, String),
    #[error("--data does not apply to a cluster of `dfs up`, whose minions have their folders")]
    QuickstartData,
    #[error("this machine has no network address: connect it, or name one with --advertise")]
    NoAddress,
    #[error("the master accepts no other machines yet: run `sudo dfs init` on its machine")]
    NotSecured,
    #[error(
        "the master has not accepted the minion: see {0}. If this machine was reinstalled, remove \
         its earlier minion with `dfs minion remove`"
    )]
    NotRegistered(String),
    #[error("no valid {kind} matches {name:?}; `dfs identity list` shows all identities")]
    UnknownName { kind: &'static str, name: String },
    #[error("several machines have joined as {name:?}: choose by number among {candidates}")]
    AmbiguousName { name: String, candidates: String },
    #[error("--below, --read-only and --squash-root limit a client: use `dfs invite client`")]
    RightsNeedClient,
    #[error("fusermount3 is missing: install the package fuse3")]
    NoFusermount,
    #[error("/dev/fuse is missing: modprobe fuse, or pass the device into the container")]
    NoFuseDevice,
    #[error(
        "/dev/fuse is not writable: run as root, or have root set the usual udev mode: chmod 666 /dev/fuse"
    )]
    FuseDeviceClosed,
    #[error("this user has no home directory: name a mount point and a folder with --data")]
    NoHome,
    #[error("{0} has a comma or an unprintable character: name another folder with --data")]
    DataPath(String),
    #[error("{0} is not empty and holds no cluster; name an empty folder with --data")]
    NotACluster(String),
    #[error("the mount would hide its own data: name a folder outside it with --data")]
    DataBelowPoint,
    #[error("the cluster is mounted elsewhere; run `dfs down {0}` first, or name another --data")]
    MountedElsewhere(String),
    #[error(
        "{0} is busy: another file system is mounted there; unmount it, or name another directory"
    )]
    PointMounted(String),
    #[error("{0} is busy: it has files in it; name an empty directory")]
    PointHasFiles(String),
    #[error("{0} copies need {0} minions: say --minions {0}")]
    TooFewMinions(u8),
    #[error("there is no cluster in {0}; name another with --data")]
    NoCluster(String),
    #[error("name the cluster:\n  {}", .0.join("\n  "))]
    UnnamedCluster(Vec<String>),
}
