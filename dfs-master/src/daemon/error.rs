//! The errors that end a master, each with its remedy.

use crate::{
    config::TimeoutOrderError, folder::FolderError, leader::LeaderError, raft::GroupError,
};
use dfs_host::{folder::FolderError as LockError, monitor::EndpointError};
use dfs_meta::apply::Damage;
use dfs_proto::{error::FsError, wire::ListenError};

/// Why a master could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data folder is locked by another process, or is unusable.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// The data folder is not a valid master folder.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The tables are damaged, or their disk failed.
    #[error("the master's tables cannot be used: {0}")]
    Tables(#[from] Damage),
    /// The log or its Raft group failed.
    #[error(transparent)]
    Group(#[from] GroupError),
    /// The timeout settings contradict each other.
    #[error(transparent)]
    Settings(#[from] TimeoutOrderError),
    /// The heartbeat interval is too long for a secured file system (T6).
    #[error("--beat-every must be at most 5s in a secured file system, so that revocations arrive")]
    SlowHeartbeat,
    /// An address is malformed.
    #[error(transparent)]
    Address(#[from] dfs_proto::wire::NotAnAddress),
    /// A listener could not be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The address for metrics cannot be bound.
    #[error(transparent)]
    Metrics(#[from] EndpointError),
    /// I/O in the data folder failed.
    #[error("the master's data folder: {0}")]
    Io(#[from] std::io::Error),
    /// The tables belong to another file system, or cannot be read.
    #[error("the master cannot start: {0}")]
    Begin(#[from] FsError),
    /// The master must start again, and fetch everything from the other masters.
    #[error("this master starts again as a new member, because {0}")]
    Rejoin(&'static str),
    /// The log failed, which stops the master.
    #[error(
        "the master stops because its log cannot be written or applied: {0}. Nothing that was \
         acknowledged is lost. Fix the disk and restart the master; if the damage persists, \
         recover a lone master from a standby minion (dfs-master recover), or empty the data folder \
         of a group's member"
    )]
    Stopped(String),
}

impl From<LeaderError> for DaemonError {
    fn from(error: LeaderError) -> DaemonError {
        match error {
            LeaderError::Tables(error) => DaemonError::Begin(error),
            LeaderError::Reserve(error) => DaemonError::Io(error),
        }
    }
}

impl DaemonError {
    /// Whether a restart would fail again, until an administrator acts.
    pub fn is_of_settings(&self) -> bool {
        matches!(
            self,
            DaemonError::Settings(_)
                | DaemonError::SlowHeartbeat
                | DaemonError::Address(_)
                | DaemonError::Folder(FolderError::Removed)
        )
    }
}
