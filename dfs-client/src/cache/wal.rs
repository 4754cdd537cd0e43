//! Recognises the lock that SQLite holds while a database is open in WAL mode.
//!
//! The connections to such a database share its index, `NAME-shm`, as mapped memory. Two mounts have
//! two page caches, so their connections would overwrite each other's commits. Every connection holds
//! a lock on one byte of the index (<https://sqlite.org/walformat.html>).

use dfs_proto::{extent::FileRange, id::InodeId, name::Name};
use lru::LruCache;
use parking_lot::Mutex;

/// `UNIX_SHM_DMS` in SQLite's `os_unix.c`.
const IN_USE: FileRange = FileRange {
    start: 128,
    end: 129,
};

/// Maximum number of remembered indexes.
const INDEXES_MAX: usize = 65_536;

/// The inodes that were found under the name of a WAL index.
#[derive(Debug)]
pub(crate) struct WalIndexes(Mutex<LruCache<InodeId, ()>>);

impl WalIndexes {
    pub(super) fn new() -> WalIndexes {
        WalIndexes(Mutex::new(LruCache::unbounded()))
    }

    /// Records the result of a lookup.
    pub(super) fn learn(&self, name: &Name, inode: Option<InodeId>) {
        if let Some(inode) = inode.filter(|_| name.as_bytes().ends_with(b"-shm")) {
            let mut indexes = self.0.lock();
            indexes.put(inode, ());
            if indexes.len() > INDEXES_MAX {
                indexes.pop_lru();
            }
        }
    }

    /// Whether a lock of `range` marks a WAL index as in use.
    pub(crate) fn marks_use(&self, inode: InodeId, range: FileRange) -> bool {
        range == IN_USE && self.0.lock().get(&inode).is_some()
    }
}
