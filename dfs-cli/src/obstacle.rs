//! The reasons why `dfs` refuses to set up a machine or to change an identity, with their remedies.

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
    #[error("{0} has other files: name an empty folder, such as --data {0}/dfs")]
    DataInUse(String),
    #[error(
        "port {0} is in use. If a daemon of this cluster runs there, name its socket with --master \
         or its folders with --data; otherwise set `listen` in {1}"
    )]
    PortInUse(u16, String),
    #[error("--data does not apply to a quickstart cluster, whose minions have their folders")]
    QuickstartData,
    #[error("this machine has no network address: connect it, or name one with --advertise")]
    NoAddress,
    #[error("the master accepts no other machines yet: run `sudo dfs init` on its machine")]
    NotSecured,
    #[error("the minion runs, but the master does not list it as alive: see {0}")]
    NotRegistered(String),
    #[error("no valid {kind} matches {name:?}; `dfs identity list` shows all identities")]
    UnknownName { kind: &'static str, name: String },
    #[error("several machines have joined as {name:?}: choose by number among {candidates}")]
    AmbiguousName { name: String, candidates: String },
    #[error("--below, --read-only and --squash-root limit a client: use `dfs invite client`")]
    RightsNeedClient,
}
