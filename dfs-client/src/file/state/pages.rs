//! Tracks the kernel's page cache of a file: reads, pending writes and invalidation. Pure.

use super::{held::Write, invalidation::Invalidation};
use dfs_proto::extent::FileRange;
use std::time::Duration;

/// The step that a read must take first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    /// Proceed: the cached state is valid, or was when the read began.
    Answer,
    /// Wait for the invalidation to finish.
    Wait,
    /// Refresh from the master.
    Ask,
}

/// The kernel's use of a file's pages.
#[derive(Debug, Default)]
pub(crate) struct KernelPages {
    read_at: Option<Duration>,
    /// Writes that are not yet acknowledged.
    waiting: Vec<Write>,
    /// The total number of writes registered in `waiting`.
    waited: u64,
    /// The ranges that the kernel must invalidate before the content may change.
    invalidation: Option<Invalidation>,
    recalls: u64,
}

impl KernelPages {
    /// Returns the time of the kernel's last read into its page cache.
    pub(crate) fn read_at(&self) -> Option<Duration> {
        self.read_at
    }

    pub(crate) fn note_read(&mut self, range: FileRange, now: Duration) {
        self.read_at = Some(now);
        self.waiting.iter_mut().for_each(|one| one.note_read(range));
    }

    /// Registers a pending write and returns its number.
    pub(crate) fn begin_write(&mut self, range: FileRange) -> u64 {
        self.waited += 1;
        self.waiting.push(Write {
            number: self.waited,
            range,
            read: false,
        });
        self.waited
    }

    pub(crate) fn end_write(&mut self, number: u64) {
        self.waiting.retain(|write| write.number != number);
    }

    /// Whether the kernel may hold an empty page for write `number`.
    pub(crate) fn may_hold(&self, number: u64) -> bool {
        self.waiting.iter().any(|w| w.number == number && !w.read)
    }

    /// Queues the whole file for invalidation. A second call for one recall has no effect.
    pub(crate) fn begin_invalidation(&mut self, leased: bool) {
        self.invalidation
            .get_or_insert_with(|| Invalidation::everything(leased));
    }

    pub(crate) fn is_invalidating(&self) -> bool {
        self.invalidation.is_some()
    }

    /// Returns the next range to invalidate, if any.
    pub(crate) fn next_range(&mut self) -> Option<FileRange> {
        self.invalidation.as_mut()?.next()
    }

    /// Decides on a read during an invalidation; returns `None` at other times.
    pub(crate) fn admit(&mut self, range: FileRange, will_cache: bool) -> Option<Admission> {
        let invalidation = self.invalidation.as_mut()?;
        // Leased state is valid until the recall is acknowledged. Only reads that will be cached
        // may have to wait.
        let admitted = !will_cache || invalidation.admit(range);
        Some(match (admitted, invalidation.was_leased) {
            (true, true) => Admission::Answer,
            (true, false) => Admission::Ask,
            (false, _) => Admission::Wait,
        })
    }

    /// Records a fetch of new content. No lease covers content fetched during an invalidation.
    pub(crate) fn note_fetched(&mut self) {
        if let Some(invalidation) = &mut self.invalidation {
            invalidation.was_leased = false;
        }
    }

    /// Isolates the pages that pending writes may hold.
    pub(crate) fn part_waiting(&mut self) {
        let part = |all: &mut Invalidation| self.waiting.iter().for_each(|w| all.part(w.range));
        self.invalidation.iter_mut().for_each(part);
    }

    /// Works around a pending write that may be stalling the invalidation; returns whether that
    /// helps.
    pub(crate) fn skip_waiting(&mut self) -> bool {
        let mut writes = self.waiting.iter();
        let invalidation = self.invalidation.as_mut();
        invalidation.is_some_and(|all| writes.any(|w| all.skip(w.range, !w.read)))
    }

    /// Admits all reads, because the invalidation takes too long.
    pub(crate) fn answer_all(&mut self) {
        if let Some(invalidation) = &mut self.invalidation {
            invalidation.yield_to_all();
        }
    }

    pub(crate) fn end_recall(&mut self) {
        self.recalls += 1;
        self.invalidation = None;
    }

    /// Returns the number of completed recalls.
    pub(crate) fn recalls(&self) -> u64 {
        self.recalls
    }
}
