//! Records the short replies of a file: the kernel pads them with zeros, and learns from them that the file
//! has shrunk.
//!
//! The reading thread checks the size after it has unlocked the page. If the file has grown again by
//! then, the program reads the padding of the short reply.

use crate::caches::replied::{Proof, Receiver, Threads};
use dfs_host::procfs;
use dfs_proto::{extent::FileRange, id::InodeId};
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

/// The age at which a reply is worth a query of its reader's state.
const YOUNG: Duration = Duration::from_millis(250);

/// A short reply.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tail {
    pub(super) end: u64,
    pub(super) read: u64,
    pub(super) reader: Receiver,
    pub(super) answered: Instant,
    pub(super) is_cached: bool,
}

impl Tail {
    /// Whether the reader may still hold the page.
    pub(super) fn may_be_held(&self, threads: &Threads) -> bool {
        self.answered.elapsed() < YOUNG || threads.pending_ticks(self.reader).is_some()
    }
}

/// The short replies of one file. Reads have their sequence numbers.
#[derive(Debug, Default)]
pub(super) struct Tails {
    pub(super) sent: Vec<Tail>,
    /// For each read in flight, the largest size since its attempt began.
    pub(super) sizes: HashMap<u64, u64>,
}

impl Tails {
    /// Records a read. The kernel has no valid page in its range.
    pub(super) fn begin(&mut self, threads: &Threads, read: u64, range: FileRange) {
        self.discard(threads, read, range);
        self.sizes.insert(read, 0);
    }

    pub(super) fn end(&mut self, read: u64) {
        self.sizes.remove(&read);
    }

    /// Notes that the kernel has dropped the pages in `range` of all reads up to `read`.
    pub(super) fn discard(&mut self, threads: &Threads, read: u64, range: FileRange) {
        self.sent.retain_mut(|tail| {
            tail.is_cached &= tail.read > read || !(range.start..range.end).contains(&tail.end);
            tail.is_cached || tail.may_be_held(threads)
        });
    }

    /// Makes reads in flight reach `size`. Returns the replies that end below it.
    pub(super) fn announce(&mut self, size: u64) -> Vec<Tail> {
        (self.sizes.values_mut()).for_each(|most| *most = size.max(*most));
        let short = self.sent.iter().filter(|tail| tail.end < size);
        short.copied().collect()
    }
}

/// The longest delay. A reader may never need the missing page, or give no proof.
const LEARN_WAIT: Duration = Duration::from_millis(250);

/// The threads whose reads have met a stale size.
#[derive(Debug, Default)]
pub(super) struct Shrinks(Mutex<HashMap<InodeId, Vec<(Receiver, Instant)>>>);

impl Shrinks {
    /// Records a read of which a whole page is missing, before its reply.
    pub(super) fn note(&self, inode: InodeId, reader: Receiver) {
        let (mut files, now) = (self.0.lock(), Instant::now());
        files.retain(|_, readers| {
            readers.retain(|(_, until)| now < *until);
            !readers.is_empty()
        });
        files
            .entry(inode)
            .or_default()
            .push((reader, now + LEARN_WAIT));
    }

    /// Whether an invalidation that has `waited` may proceed.
    pub(super) fn is_ready(&self, inode: InodeId, threads: &Threads, waited: Duration) -> bool {
        let readers = self.0.lock().get(&inode).cloned().unwrap_or_default();
        let is_done = |(reader, until): (Receiver, Instant)| {
            Instant::now() >= until
                || threads.has(reader, Proof::Applied)
                || reader.thread().is_some_and(has_left)
        };
        waited >= LEARN_WAIT || readers.into_iter().all(is_done)
    }
}

/// Whether a thread has ended, or sleeps outside a request to FUSE.
fn has_left(thread: u32) -> bool {
    let is_elsewhere =
        |place: String| place != "0" && !place.contains("fuse") && !place.contains("request");
    procfs::state(thread)
        .is_none_or(|state| state == 'S' && procfs::read(thread, "wchan").is_some_and(is_elsewhere))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_invalidation_waits_for_a_reader_that_has_met_a_stale_size() {
        let (shrinks, threads, inode) = (Shrinks::default(), Threads::default(), InodeId(7));
        let own = nix::unistd::gettid().as_raw().unsigned_abs();
        let is_ready = |waited| shrinks.is_ready(inode, &threads, waited);
        shrinks.note(inode, threads.receiver(own));
        assert!(!is_ready(Duration::ZERO) && is_ready(LEARN_WAIT));
        threads.note(own, Proof::Applied);
        assert!(is_ready(Duration::ZERO));
    }
}
