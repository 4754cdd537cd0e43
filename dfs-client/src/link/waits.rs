//! Describes the client's current waits, for diagnostics.

use dfs_host::board::Board;
use dfs_proto::id::{InodeId, MinionId};
use std::{fmt, sync::Arc};

/// The cause of a wait.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wait {
    /// The master.
    Master {
        /// The request.
        what: &'static str,
        /// The reason for a retry, if any.
        why: Option<String>,
    },
    /// A minion.
    Minion {
        /// The minion.
        minion: MinionId,
        /// The request.
        what: &'static str,
    },
    /// Minions for a new block, with the master's explanation.
    Replicas(String),
    /// Progress on a file by another task or client.
    File {
        /// The file.
        inode: InodeId,
        /// The awaited event.
        what: &'static str,
    },
    /// Write buffer space, which earlier writes occupy.
    Room,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::Master { what, why: None } => write!(f, "the master: {what}"),
            Wait::Master {
                what,
                why: Some(why),
            } => write!(f, "the master: {what} ({why})"),
            Wait::Minion { minion, what } => write!(f, "minion {minion}: {what}"),
            Wait::Replicas(why) => write!(f, "minions for a new block: {why}"),
            Wait::File { inode, what } => write!(f, "inode {inode}: {what}"),
            Wait::Room => f.write_str("write buffer space: earlier writes are being flushed"),
        }
    }
}

/// The registry of current waits.
pub(crate) type Waits = Arc<Board<Wait>>;
