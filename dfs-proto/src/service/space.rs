//! Replies about the space that only snapshots and backups hold. All sizes are file bytes, before replication.

use crate::{id::InodeId, time::Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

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
