//! The errors that prevent a minion's start, or end it.

use crate::{heartbeat::HeartbeatError, marker::MarkerError};
use dfs_host::{folder::FolderError, monitor::EndpointError};
use dfs_proto::wire::{ListenError, NotAnAddress};
use std::io;
use tokio::task::JoinError;

/// Why a minion could not start, or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// A data directory is used by another process or cannot be created.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The data directories do not belong together.
    #[error(transparent)]
    Marker(#[from] MarkerError),
    /// An operating system call failed during startup.
    #[error("{what}: {why}")]
    Machine {
        /// The operation.
        what: String,
        /// The cause.
        #[source]
        why: io::Error,
    },
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// An address is malformed.
    #[error(transparent)]
    Address(#[from] NotAnAddress),
    /// A listener cannot be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The address for metrics cannot be bound.
    #[error(transparent)]
    Metrics(#[from] EndpointError),
    /// The heartbeat loop failed permanently.
    #[error(transparent)]
    Heartbeat(#[from] HeartbeatError),
    /// The main task panicked, in a build that unwinds.
    #[error("the minion's main task failed: {0}")]
    Task(#[from] JoinError),
}

impl DaemonError {
    /// Whether the configuration causes the error, so that a restart would fail again.
    pub fn is_of_settings(&self) -> bool {
        matches!(
            self,
            DaemonError::Setting(_)
                | DaemonError::Address(_)
                | DaemonError::Heartbeat(HeartbeatError::Cloned(_))
        )
    }
}

pub(super) fn machine(what: String, why: io::Error) -> DaemonError {
    DaemonError::Machine { what, why }
}
