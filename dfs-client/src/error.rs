//! The client's error type. A mount maps it to an errno, and other programs to an `io::Error`.

use dfs_host::settings::show_bytes;
use dfs_proto::{
    error::FsError,
    id::{BlockId, FilesystemId, InodeId},
};
use std::{
    io::{self, ErrorKind},
    time::Duration,
};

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
    /// Another client executes the file, which therefore cannot be written.
    #[error("inode {0} is a program that runs on another machine")]
    Running(InodeId),
    /// The caller ended its wait for space. Nothing was written.
    #[error("interrupted while waiting for space")]
    Interrupted,
    /// The client was shut down.
    #[error("the file system was shut down")]
    ShutDown,
}

impl Error {
    /// Whether the master refused because of a quota.
    pub(crate) fn is_quota(&self) -> bool {
        matches!(
            self,
            Error::Refused(FsError::QuotaOfBytes { .. } | FsError::QuotaOfInodes { .. })
        )
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        let kind = match &error {
            Error::Refused(FsError::NotFound) => return nix::errno::Errno::ENOENT.into(),
            // Another file may have the name by now, so this is no absence.
            Error::Refused(FsError::Stale(_)) => {
                let why = "another program has just replaced or removed the file; open it again";
                return io::Error::new(ErrorKind::StaleNetworkFileHandle, why);
            }
            Error::Refused(FsError::Exists) => ErrorKind::AlreadyExists,
            Error::Refused(FsError::NotPermitted | FsError::Denied(_)) => {
                ErrorKind::PermissionDenied
            }
            Error::Refused(FsError::NotDirectory) => ErrorKind::NotADirectory,
            Error::Refused(FsError::IsDirectory) => ErrorKind::IsADirectory,
            Error::Refused(FsError::NotEmpty) => ErrorKind::DirectoryNotEmpty,
            Error::Refused(FsError::Invalid(_)) => ErrorKind::InvalidInput,
            Error::Refused(FsError::Name(_) | FsError::TooLong(_)) => ErrorKind::InvalidFilename,
            Error::Running(_) => ErrorKind::ExecutableFileBusy,
            Error::Refused(FsError::TooManyLinks) => ErrorKind::TooManyLinks,
            Error::Refused(FsError::FileTooLarge) => ErrorKind::FileTooLarge,
            Error::Refused(FsError::CrossesQuota) => ErrorKind::CrossesDevices,
            Error::Refused(FsError::NoSpace(_)) => ErrorKind::StorageFull,
            Error::Refused(FsError::ReadOnly(_)) => ErrorKind::ReadOnlyFilesystem,
            Error::Refused(FsError::QuotaOfBytes { limit, .. }) => {
                return over_quota(&show_bytes(*limit));
            }
            Error::Refused(FsError::QuotaOfInodes { limit, .. }) => {
                return over_quota(&format!("{limit} inodes"));
            }
            Error::Refused(FsError::TooFewMinions { .. }) | Error::TimedOut { .. } => {
                ErrorKind::TimedOut
            }
            Error::Refused(_) | Error::NoReplica { .. } => ErrorKind::Other,
            Error::HandleLost(_) => {
                let why = "other work has overtaken this program during a pause; repeat it, and see `dfs conflicts`";
                return io::Error::new(ErrorKind::NotConnected, why);
            }
            Error::SessionLost
            | Error::PerhapsUnsynced(_)
            | Error::NotAnAddress(_)
            | Error::OtherFilesystem { .. }
            | Error::Unfitting(_)
            | Error::Interrupted
            | Error::ShutDown => ErrorKind::NotConnected,
        };
        io::Error::new(kind, error)
    }
}

fn over_quota(limit: &str) -> io::Error {
    let why = format!(
        "it exceeds a quota of {limit}, in which a replaced file counts until the end; see `dfs quota show`"
    );
    io::Error::new(ErrorKind::QuotaExceeded, why)
}

/// Why a session cannot pass from one process to the next.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// The journal cannot be read.
    #[error(transparent)]
    Journal(#[from] io::Error),
    /// The cluster has not stored some acknowledged changes.
    #[error("some changes have not reached the cluster")]
    Unsent,
    /// A request to the master failed.
    #[error(transparent)]
    Cluster(#[from] Error),
}
