//! The reasons why `dfs` refuses to set up daemons or to change an identity, with their remedies.

use dfs_proto::id::FilesystemId;
use std::path::PathBuf;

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
