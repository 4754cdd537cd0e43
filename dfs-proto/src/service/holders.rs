//! The machines that lock a file or hold it open.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The use of an inode. Only an administrator's reply has more than the flags.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Holders {
    /// Whether the link's identity may only read.
    pub is_read_only: bool,
    /// Whether a lock is held.
    pub is_locked: bool,
    /// Whether a mount manages the locks itself, and has not reported their present state.
    pub is_unconfirmed: bool,
    /// The processes with locks, by exclusiveness and host. An unknown process is omitted.
    pub locks: BTreeMap<(bool, String), BTreeSet<u32>>,
    /// The requests that wait for a lock.
    pub waiting: u64,
    /// The hosts that have the file open.
    pub open: BTreeSet<String>,
    /// By host: the number and bytes of the removed files that are open there. They count in the
    /// inode's nearest full quota, or else in its own.
    pub removed: BTreeMap<String, (u64, u64)>,
}
