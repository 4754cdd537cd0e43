//! The messages about used space: the partial sums of `dfs du`, and the bytes that only snapshots and backups
//! hold.
//!
//! All sizes are file bytes, before replication.

use crate::{attr::FileKind, id::InodeId, name::Name, time::Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{ops::AddAssign, time::Duration};

/// A request for the next part of a walk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageRequest {
    /// A random number that names the walk. No part is repeated, so a failed call needs a new token.
    pub token: u64,
    /// The top of the tree.
    pub directory: InodeId,
    /// Whether a group is a user id. Otherwise it is the inode of the top or of one of its subdirectories.
    pub by_owner: bool,
}

/// The sums of some inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The stored bytes of one copy, without holes. A quota counts the same.
    pub bytes: u64,
    /// The lengths, with holes.
    pub apparent_bytes: u64,
    /// The inodes other than directories.
    pub files: u64,
    /// The directories.
    pub directories: u64,
}

impl Usage {
    /// The usage of one inode.
    pub fn of(kind: FileKind, stored: u64, size: u64) -> Usage {
        let is_directory = kind == FileKind::Directory;
        Usage {
            bytes: stored,
            apparent_bytes: if is_directory { 0 } else { size },
            files: (!is_directory).into(),
            directories: is_directory.into(),
        }
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, more: Usage) {
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.apparent_bytes = self.apparent_bytes.saturating_add(more.apparent_bytes);
        self.files = self.files.saturating_add(more.files);
        self.directories = self.directories.saturating_add(more.directories);
    }
}

/// The findings since the previous part.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsagePart {
    /// Whether the walk has just begun, which voids all earlier parts.
    pub is_first: bool,
    /// Whether the walk has ended.
    pub is_last: bool,
    /// The names of groups that are subdirectories.
    pub names: Vec<(u64, Name)>,
    /// Additions to groups.
    pub sums: Vec<(u64, Usage)>,
    /// Files with several names, each with a group. `sums` omits them, and they can recur.
    pub linked: Vec<(InodeId, u64, Usage)>,
    /// The directories that the caller may not read, as paths from the top. A long path ends in `/...`.
    pub unreadable: Vec<Bytes>,
    /// Whether a mount has failed to send its last changes.
    pub lacks_changes: bool,
}

/// The space of old contents: bytes that a snapshot has, and no present file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SnapshotSpace {
    /// Their size at the last survey; `None` before a started master has finished one.
    pub held: Option<u64>,
    /// An eviction for space leaves old contents of at least this size.
    pub floor: u64,
    /// The files that were ever evicted from the snapshots.
    pub evicted_files: u64,
    /// The size of their old contents.
    pub evicted_bytes: u64,
}

/// The old places of moved bytes, which the newest backup of the masters refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupSpace {
    /// The start of the backup.
    pub at: Timestamp,
    /// Whether the command has confirmed its file.
    pub is_complete: bool,
    /// The retained bytes at the last measurement.
    pub bytes: u64,
    /// The time at which they gave way for lack of space.
    pub given_up: Option<Timestamp>,
}

impl BackupSpace {
    /// The age up to which a backup retains bytes.
    pub const TERM: Duration = Duration::from_secs(7 * 86_400);
}

/// The reason for an [`Eviction`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum EvictionCause {
    /// The minions or the masters ran short of space.
    Space,
    /// The old contents below this directory outgrew its quota.
    Quota(InodeId),
}

/// Files that left all snapshots together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Eviction {
    /// The master's time.
    pub at: Timestamp,
    /// The reason.
    pub cause: EvictionCause,
    /// The number of files.
    pub files: u64,
    /// The size of their old contents.
    pub bytes: u64,
    /// The file with the most old contents, or the quota whose old rows were evicted.
    pub largest: InodeId,
    /// A present or former path of that file; empty if a short search found none.
    pub path: Bytes,
}

/// The old contents of one directory's files, including its removed subdirectories.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DirectorySpace {
    /// The path of a present directory, or of the top of a removed tree. Empty for all other files.
    pub path: Bytes,
    /// The size of the old contents.
    pub bytes: u64,
}

/// The old rows of a quota or a file on each master, without those that never give way.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CauseSpace {
    /// A present or former path. Empty for the rows of all other files.
    pub path: Bytes,
    /// The approximate size of the rows.
    pub bytes: u64,
    /// The size beyond which a quota loses some.
    pub bound: Option<u64>,
}
