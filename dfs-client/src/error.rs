//! The client's error type. The calling program maps it to an errno or a message.

use dfs_proto::{
    error::FsError,
    id::{BlockId, FilesystemId, InodeId},
};
use std::time::Duration;

/// The reason why a file system call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The master rejected the request.
    #[error(transparent)]
    Refused(#[from] FsError),
    /// The operation timeout expired.
    #[error("gave up after {after:?}: {waited_for}")]
    TimedOut {
        /// The awaited resource or event.
        waited_for: String,
        /// The time waited.
        after: Duration,
    },
    /// The file's lock or unlinked inode ended with its session, or its changes were set aside as a
    /// conflict. Such a handle is unusable until closed. An fsync also reports a conflict with it.
    #[error("inode {0} lost its session, or its changes were set aside; open it again")]
    HandleLost(InodeId),
    /// A change was in flight or unsynced when its session ended: it may have happened or not.
    #[error("the session ended while a change was in flight or unsynced")]
    SessionLost,
    /// The session ended before committed writes were synced on all replicas.
    #[error("the session ended before writes to inode {0} were synced on all replicas")]
    PerhapsUnsynced(InodeId),
    /// No replica of a block could serve the read.
    #[error("no replica of block {block} can be read: {why}")]
    NoReplica {
        /// The block.
        block: BlockId,
        /// The error of each replica.
        why: String,
    },
    /// A malformed master address.
    #[error("not an address of a master: {0}")]
    NotAnAddress(String),
    /// The master serves another file system than before.
    #[error("the master now serves file system {theirs}, this client belongs to {ours}")]
    OtherFilesystem {
        /// The file system that this client was connected to.
        ours: FilesystemId,
        /// The file system that the master serves now.
        theirs: FilesystemId,
    },
    /// The reply does not match the request: a bug in the master or the client.
    #[error("the master's reply does not match the request: {0}")]
    Unfitting(String),
    /// The caller ended its wait for space. Nothing was written.
    #[error("interrupted while waiting for space")]
    Interrupted,
    /// The client was shut down.
    #[error("the file system was shut down")]
    ShutDown,
}

/// Why a session cannot pass from one process to the next.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] std::io::Error),
    /// The cluster has not stored some acknowledged changes.
    #[error("some changes have not reached the cluster")]
    Unsent,
    /// A request to the master failed.
    #[error(transparent)]
    Cluster(#[from] Error),
}
