//! Recognises the files through which SQLite and LMDB share memory, by their names.
//!
//! Two mounts have two page caches, so their processes would overwrite each other's commits. In WAL mode,
//! each connection holds a lock on one byte of the index `NAME-shm` (<https://sqlite.org/walformat.html>).

use dfs_proto::{extent::FileRange, id::InodeId, name::Name};
use lru::LruCache;
use parking_lot::Mutex;

/// `UNIX_SHM_DMS` in SQLite's `os_unix.c`.
const WAL_IN_USE: FileRange = FileRange {
    start: 128,
    end: 129,
};

/// SQLite fails after 100 attempts, which take 10 s.
const WARNED_REFUSAL: u32 = 90;

/// Maximum number of remembered files.
const FILES_MAX: usize = 65_536;

#[derive(Debug)]
enum Kind {
    /// A WAL index, with the number of refusals in a row.
    Wal(u32),
    /// LMDB's lock file, with the place of its data.
    Lmdb(InodeId, Name),
}

/// The inodes that were found under such names.
#[derive(Debug)]
pub(crate) struct SharedMemory(Mutex<LruCache<InodeId, Kind>>);

/// The name of the data file, if LMDB's lock file can have this name.
pub(crate) fn lmdb_data_of(lock: &Name) -> Option<Name> {
    match lock.as_bytes() {
        b"lock.mdb" => Name::new(&b"data.mdb"[..]).ok(),
        other => Name::new(other.strip_suffix(b"-lock")?).ok(),
    }
}

impl SharedMemory {
    pub(super) fn new() -> SharedMemory {
        SharedMemory(Mutex::new(LruCache::unbounded()))
    }

    /// Records the result of a lookup.
    pub(super) fn learn(&self, parent: InodeId, name: &Name, inode: Option<InodeId>) {
        let kind = match name.as_bytes().ends_with(b"-shm") {
            true => Some(Kind::Wal(0)),
            false => lmdb_data_of(name).map(|data| Kind::Lmdb(parent, data)),
        };
        if let Some((inode, kind)) = inode.zip(kind) {
            let mut files = self.0.lock();
            if !matches!(
                (files.get(&inode), &kind),
                (Some(Kind::Wal(_)), Kind::Wal(_))
            ) {
                files.put(inode, kind);
            }
            if files.len() > FILES_MAX {
                files.pop_lru();
            }
        }
    }

    /// Whether a lock of `range` marks a WAL index as in use.
    pub(crate) fn marks_wal_use(&self, inode: InodeId, range: FileRange) -> bool {
        range == WAL_IN_USE && matches!(self.0.lock().get(&inode), Some(Kind::Wal(_)))
    }

    /// Counts an attempt to use a WAL index. Returns whether SQLite is about to fail.
    pub(crate) fn count_attempt(&self, inode: InodeId, is_refused: bool) -> bool {
        let mut files = self.0.lock();
        let Some(Kind::Wal(refusals)) = files.get_mut(&inode) else {
            return false;
        };
        *refusals = if is_refused {
            refusals.saturating_add(1)
        } else {
            0
        };
        *refusals == WARNED_REFUSAL
    }

    pub(crate) fn lmdb_data(&self, inode: InodeId) -> Option<(InodeId, Name)> {
        match self.0.lock().get(&inode)? {
            Kind::Lmdb(parent, name) => Some((*parent, name.clone())),
            Kind::Wal(_) => None,
        }
    }
}
