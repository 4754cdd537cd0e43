//! Orders the sizes that the kernel gets against the padded last pages of a changing file.
//!
//! The kernel pads a short reply with zeros, which programs read once its size passes the reply's end. So a size
//! waits until such pages are dropped, and a read that a larger size has overtaken starts again.
//!
//! The reading thread holds its page beyond an invalidation, and checks the size when it next runs
//! (`filemap_read`). A size waits for that too, however long the thread waits for a processor.

use super::{
    RequestTracker, TrackedRequest,
    tails::{Tail, Tails},
};
use dfs_proto::{extent::FileRange, id::InodeId};
use tokio::time::Instant;

impl TrackedRequest {
    /// Begins another attempt to fetch the bytes of this read.
    pub(crate) fn restart(&self) {
        self.looks
            .with_tails(self.inode, |tails| tails.sizes.insert(self.number, 0));
    }

    /// Records a short reply, unless the kernel has got a size beyond its `end` during this attempt.
    pub(crate) fn try_pad(&self, end: u64) -> bool {
        self.looks.with_tails(self.inode, |tails| {
            let is_within = tails.sizes.get(&self.number) <= Some(&end);
            tails.sent.extend(is_within.then(|| Tail {
                end,
                read: self.number,
                reader: self.receiver,
                answered: Instant::now(),
                is_cached: true,
            }));
            is_within
        })
    }
}

impl RequestTracker {
    fn with_tails<T: Default>(&self, inode: InodeId, visit: impl FnOnce(&mut Tails) -> T) -> T {
        let mut looks = self.table.lock();
        let activity = looks.inodes.get_mut(&inode);
        activity.map_or_else(T::default, |activity| visit(&mut activity.tails))
    }

    fn tails_below(&self, inode: InodeId, size: u64) -> impl Iterator<Item = Tail> {
        self.with_tails(inode, |tails| tails.announce(size))
            .into_iter()
    }

    /// The largest size up to `size` that exposes no padding.
    pub(crate) fn safe_size(&self, inode: InodeId, size: u64) -> u64 {
        let ends = self.tails_below(inode, size).map(|tail| tail.end);
        ends.min().unwrap_or(size)
    }

    /// A range with all cached padding that `size` would expose.
    pub(crate) fn padding(&self, inode: InodeId, size: u64) -> Option<FileRange> {
        let cached = self.tails_below(inode, size).filter(|tail| tail.is_cached);
        let ends: Vec<u64> = cached.map(|tail| tail.end).collect();
        Some(FileRange {
            start: *ends.iter().min()?,
            end: ends.iter().max()? + 1,
        })
    }

    /// Forgets the replies that end below `size`, once their readers have checked the old size.
    pub(crate) async fn pass_tails(&self, inode: InodeId, size: u64) {
        for tail in self.tails_below(inode, size) {
            self.threads.until_has_run(tail.reader).await;
            self.with_tails(inode, |tails| {
                tails.sent.retain(|other| other.read != tail.read)
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caches::{Asks, replied::RUN_TICKS};

    #[tokio::test]
    async fn no_size_passes_padding_in_either_order() {
        let (looks, inode) = (RequestTracker::default(), InodeId(7));
        let page = FileRange::of(0, 4096);
        let read = looks.begin(inode, Asks::Pages(page));
        assert_eq!(looks.safe_size(inode, 20), 20);
        assert!(!read.try_pad(10), "the size came first");
        read.restart();
        assert!(read.try_pad(20));
        assert_eq!(looks.safe_size(inode, 30), 20, "the page came first");
        looks.discard_reads(inode, looks.last_read() - 1, page);
        assert_eq!(looks.padding(inode, 30), Some(FileRange::of(20, 1)));
        looks.discard_reads(inode, looks.last_read(), page);
        assert_eq!(looks.padding(inode, 30), None);
        looks.pass_tails(inode, 30).await;
        assert_eq!(looks.safe_size(inode, 30), 30);
    }

    /// The test's own thread is the reader. It is runnable, and its clock runs far ahead of its processor time.
    #[tokio::test(start_paused = true)]
    async fn a_size_waits_for_the_work_of_a_reader_and_not_for_a_time() {
        let (looks, inode) = (RequestTracker::default(), InodeId(7));
        let page = FileRange::of(0, 4096);
        let mut read = looks.begin(inode, Asks::Pages(page));
        let own = nix::unistd::gettid().as_raw().unsigned_abs();
        read.receiver = looks.threads.receiver(own);
        assert!(read.try_pad(20));
        tokio::time::advance(std::time::Duration::from_secs(60)).await;
        looks.discard_reads(inode, looks.last_read(), page);
        assert_eq!(looks.safe_size(inode, 30), 20);
        let ticks = || looks.threads.pending_ticks(read.receiver).expect("runs");
        let before = ticks();
        looks.pass_tails(inode, 30).await;
        assert!(ticks() >= before + RUN_TICKS);
        assert_eq!(looks.safe_size(inode, 30), 30);
    }
}
