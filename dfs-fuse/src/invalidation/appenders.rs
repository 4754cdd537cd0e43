//! Remembers the files that this mount's programs extend past the page cache, as appends do. Pure.
//!
//! Such a write raises the kernel's size, but does not enter the cached last page. A reader that holds that
//! page then copies its padding. It needs the same protection as beside an append of another mount.

use dfs_proto::id::InodeId;
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;

const FILES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// The number of such handles of each file. A closed file stays, because a shell reopens its log for each line.
#[derive(Debug)]
pub(crate) struct Appenders(Mutex<LruCache<InodeId, u32>>);

impl Default for Appenders {
    fn default() -> Appenders {
        Appenders(Mutex::new(LruCache::new(FILES_MAX)))
    }
}

impl Appenders {
    pub(crate) fn note_open(&self, inode: InodeId) {
        *self.0.lock().get_or_insert_mut(inode, || 0) += 1;
    }

    pub(crate) fn note_release(&self, inode: InodeId) {
        if let Some(handles) = self.0.lock().peek_mut(&inode) {
            *handles = handles.saturating_sub(1);
        }
    }

    /// The number of open handles, or `None` if the file has had none lately.
    pub(crate) fn of(&self, inode: InodeId) -> Option<u32> {
        self.0.lock().get(&inode).copied()
    }
}
