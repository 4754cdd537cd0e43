//! Errors of the master's log, each with its file, offset and remedy.

use std::io;

/// Why the log cannot be opened or has stopped.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed.
    #[error("cannot {what} {file}: {source}")]
    Io {
        /// The attempted operation.
        what: &'static str,
        /// The file in the data folder.
        file: String,
        /// The system's error.
        source: io::Error,
    },
    /// Acknowledged bytes are corrupt.
    #[error(
        "the master's log is damaged: {file} at byte {offset}: {why}. Nothing was changed. Restore \
         the data folder from a copy of this master, or, if there is none, keep this folder and ask \
         for help: starting without these bytes would lose changes that were acknowledged"
    )]
    Damaged {
        /// The file in the data folder.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// A description of the damage.
        why: String,
    },
    /// The log belongs to another file system.
    #[error(
        "{file} is of another file system than the file `dfs-master` of this data folder: one of the two \
         does not belong here, or is damaged; put back the one that does"
    )]
    Foreign {
        /// The file in the data folder.
        file: String,
    },
    /// The log rejects writes after an earlier failure.
    #[error("the log has stopped after an earlier failure: {0}")]
    Stopped(String),
}

/// Why the group cannot accept or complete a command.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The group has stopped for the given reason.
    #[error("the log has stopped: {0}")]
    Stopped(String),
}

pub(super) fn stopped(why: impl std::fmt::Display) -> GroupError {
    GroupError::Stopped(why.to_string())
}

impl LogError {
    /// Builds an I/O error.
    pub(crate) fn io(what: &'static str, file: &str, source: io::Error) -> LogError {
        LogError::Io {
            what,
            file: file.to_owned(),
            source,
        }
    }

    /// Builds a corruption error.
    pub(crate) fn damaged(file: &str, offset: u64, why: &str) -> LogError {
        LogError::Damaged {
            file: file.to_owned(),
            offset,
            why: why.to_owned(),
        }
    }
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> io::Error {
        io::Error::other(error)
    }
}
