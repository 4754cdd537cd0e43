//! The writes that may have raced with a read into the page cache, or have passed that cache, as appends do.
//! Pure.
//!
//! The kernel copies a write into its pages before it sends the request. A page loses these bytes only
//! if it is invalidated and then filled by a read, before the mount has accepted the write. So a write
//! that overlaps no such read needs no invalidation, which would wait for the write's own page lock.
//!
//! The kernel serialises the writes of a file, and a read locks its pages until it is answered. A read
//! that arrived before the previous write was answered therefore cannot have raced with the next one.
//!
//! An append raises the kernel's size, but does not enter the cached last page. A reader that holds that page
//! then copies its padding. It needs the same protection as beside an append of another mount.

use dfs_proto::{extent::FileRange, id::InodeId};
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;

/// Maximum number of recorded reads. Further reads widen the last range.
const READS_MAX: usize = 16;

/// Reads since the last buffered write.
#[derive(Debug, Default)]
pub(super) struct Fills {
    /// Sequence number and range of each read.
    reads: Vec<(u64, FileRange)>,
    /// Writes in flight; more than one only after a request has timed out.
    pub(super) writes: u32,
}

impl Fills {
    /// Records a read, before its bytes are fetched.
    pub(super) fn record(&mut self, number: u64, mut range: FileRange) {
        if range.is_empty() {
            return;
        }
        let full = self.reads.len() == READS_MAX;
        if let Some((_, last)) = self.reads.pop_if(|_| full) {
            range.start = range.start.min(last.start);
            range.end = range.end.max(last.end);
        }
        self.reads.push((number, range));
    }

    /// Whether a read may have raced with a write of `range`, which the mount has just accepted.
    pub(super) fn take(&mut self, range: FileRange) -> bool {
        let raced = self
            .reads
            .iter()
            .any(|(_, read)| !read.overlap(range).is_empty());
        if self.writes <= 1 {
            self.reads.clear();
        }
        raced
    }

    /// Discards the reads up to `number` inside `range`.
    pub(super) fn discard(&mut self, number: u64, range: FileRange) {
        self.reads
            .retain(|(n, read)| *n > number || read.overlap(range) != *read);
    }
}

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

#[cfg(test)]
mod tests {
    use super::*;

    fn page(number: u64) -> FileRange {
        FileRange::of(number * 4096, 4096)
    }

    #[test]
    fn a_read_races_only_with_the_next_write_to_its_pages() {
        let mut fills = Fills::default();
        fills.record(1, page(0));
        assert!(fills.take(FileRange::of(10, 1)));
        assert!(!fills.take(FileRange::of(11, 1)));
        fills.record(2, page(1));
        assert!(!fills.take(page(0)));
    }

    #[test]
    fn no_read_is_lost_beyond_the_bound() {
        for written in 0..100 {
            let mut fills = Fills::default();
            (0..100).for_each(|n| fills.record(n, page(n * 37 % 100)));
            assert_eq!(fills.reads.len(), READS_MAX);
            assert!(fills.take(page(written)));
        }
    }

    #[test]
    fn an_invalidation_discards_only_earlier_reads_of_its_range() {
        let mut fills = Fills::default();
        for (number, read) in [(1, 0), (2, 1), (3, 0)] {
            fills.record(number, page(read));
        }
        fills.discard(2, page(0));
        assert_eq!(fills.reads, [(2, page(1)), (3, page(0))]);
    }
}
