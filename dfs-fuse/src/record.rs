//! The mount's records in the journal. They are a format: add variants at the end, and change none.

use dfs_host::journal::Topic;
use dfs_proto::{id::InodeId, session::LockWish};
use serde::{Deserialize, Serialize};

/// The label of a handle that only keeps a removed file alive. The other labels are sets of lower bits.
pub(crate) const PIN: u32 = 1 << 16;

/// The terms of the kernel's connection, which no successor can change.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Terms {
    /// The kernel's version of the protocol.
    pub(crate) version: (u32, u32),
    /// The capabilities that the kernel offered, and those that the mount requested.
    pub(crate) offered: u64,
    pub(crate) requested: u64,
    /// The flags of mount(2), and whether only the mounting user has access.
    pub(crate) options: (u64, bool),
}

impl Topic for Terms {
    const LETTER: u8 = b'k';
}

/// The mounted subdirectory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Subdir {
    pub(crate) inode: InodeId,
    pub(crate) path: String,
    /// Whether it has left that path.
    pub(crate) is_stale: bool,
}

impl Topic for Subdir {
    const LETTER: u8 = b'd';
}

/// The kernel's state beside open files, which the client records.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Record {
    /// An open directory.
    Directory {
        handle: u64,
        inode: InodeId,
        kept: bool,
        counted: bool,
    },
    /// An unanswered request that waits for a lock.
    LockWait {
        request: u64,
        inode: InodeId,
        handle: u64,
        wish: LockWish,
    },
    /// All requests below this one are answered, except lock waits. The journal's cursor has the
    /// last one that was read.
    Answered(u64),
}

impl Topic for Record {
    const LETTER: u8 = b'f';
}
