//! Records the short replies of a file, which the kernel has padded with zeros.

use crate::invalidation::threads::{Receiver, Threads};
use dfs_proto::extent::FileRange;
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
