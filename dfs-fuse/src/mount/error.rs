//! The errors with which a mount ends, or refuses a reload.

use super::{device::AttachError, options::UnknownOption, point::PointError};
use dfs_client::{Error, HandoverError};
use dfs_host::monitor::EndpointError;
use std::{io, time::Duration};

/// Why a mount failed to start or ended with an error.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    /// A mount option is unknown.
    #[error(transparent)]
    Option(#[from] UnknownOption),
    /// The directory cannot be used.
    #[error(transparent)]
    Point(#[from] PointError),
    /// The kernel did not mount.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The address for metrics cannot be bound.
    #[error(transparent)]
    Metrics(#[from] EndpointError),
    /// No master answered.
    #[error(
        "no master answered at {master} within {waited:?}: {why} (is it running? --retry waits for it)"
    )]
    NoMaster {
        /// The addresses tried.
        master: String,
        /// The time waited.
        waited: Duration,
        /// The last error.
        why: String,
    },
    /// A part of the mounted path is no directory.
    #[error("in the file system, {0:?} {1}")]
    Subdir(String, &'static str),
    /// The files of the identity are unusable.
    #[error("{0}")]
    Identity(String),
    /// The mount and the master do not trust each other.
    #[error("{0}")]
    Refused(String),
    /// The file system failed.
    #[error(transparent)]
    Filesystem(#[from] Error),
    /// The kernel's session ended with an error.
    #[error("the kernel's session failed: {0}")]
    Session(#[from] io::Error),
    /// Dirty data could not be flushed before the mount ended.
    #[error("the mount ended before all writes were flushed: {0}")]
    Unsent(Error),
    /// The work of the previous process cannot be continued.
    #[error(transparent)]
    Handover(#[from] HandoverError),
    /// The new settings differ in a way that the kernel cannot follow.
    #[error(
        "`subdir`, mapped ids, `clone-fd` and the kernel's options, such as ro and noexec, need a new mount: restore the settings, or unmount and mount again"
    )]
    NeedsNewMount,
}

impl MountError {
    /// Whether the settings cause the error, so that a restart would fail too.
    pub(crate) fn is_of_settings(&self) -> bool {
        matches!(
            self,
            MountError::Option(_)
                | MountError::Identity(_)
                | MountError::Filesystem(Error::NotAnAddress(_))
        )
    }
}
