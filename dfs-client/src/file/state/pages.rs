//! Tracks the kernel's page cache of a file: reads, pending writes and invalidation. Pure.

use super::invalidation::{Invalidation, Write, filled_by, held_by};
use dfs_proto::extent::FileRange;
use std::time::Duration;

/// A read in flight, whose pages the kernel holds locked and empty.
#[derive(Debug)]
struct Read {
    number: u64,
    pages: FileRange,
    /// A recall waits for the read until this time, and then passes around its pages.
    awaited: Duration,
}

/// Whether the kernel has any page of the file.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Presence {
    #[default]
    Possible,
    /// An invalidation runs, and no request has been in flight since its start.
    Ending,
    Excluded,
}

/// The kernel's use of a file's pages.
#[derive(Debug, Default)]
pub(crate) struct KernelPages {
    read_at: Option<Duration>,
    presence: Presence,
    /// Writes that are not yet acknowledged.
    waiting: Vec<Write>,
    reads: Vec<Read>,
    /// The total number of requests registered in `waiting` and `reads`.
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

    /// Whether the kernel has dropped all pages, and has neither read nor written one since.
    pub(crate) fn are_absent(&self) -> bool {
        self.presence == Presence::Excluded
    }

    pub(crate) fn note_read(&mut self, range: FileRange, now: Duration) {
        (self.read_at, self.presence) = (Some(now), Presence::Possible);
        self.waiting.iter_mut().for_each(|one| one.note_read(range));
        // An earlier read of these pages was interrupted, and no longer holds them.
        self.reads.retain(|one| one.pages.overlap(range).is_empty());
    }

    /// Registers a read in flight and returns its number.
    pub(crate) fn begin_read(&mut self, range: FileRange) -> u64 {
        (self.waited, self.presence) = (self.waited + 1, Presence::Possible);
        self.reads.push(Read {
            number: self.waited,
            pages: filled_by(range),
            awaited: Duration::ZERO,
        });
        self.waited
    }

    /// Makes recalls wait for read `number` until this time.
    pub(crate) fn await_read(&mut self, number: u64, until: Duration) {
        let read = self.reads.iter_mut().find(|one| one.number == number);
        read.into_iter().for_each(|read| read.awaited = until);
    }

    pub(crate) fn end_read(&mut self, number: u64) {
        self.reads.retain(|read| read.number != number);
    }

    /// The reads in flight, each with the time until which a recall waits for it.
    pub(crate) fn reads(&self) -> impl Iterator<Item = (u64, Duration)> {
        self.reads.iter().map(|read| (read.number, read.awaited))
    }

    fn slow_reads(&self, now: Duration) -> Vec<FileRange> {
        let slow = self.reads.iter().filter(|read| read.awaited <= now);
        slow.map(|read| read.pages).collect()
    }

    /// Registers a pending write and returns its number.
    pub(crate) fn begin_write(&mut self, range: FileRange) -> u64 {
        (self.waited, self.presence) = (self.waited + 1, Presence::Possible);
        self.waiting.push(Write {
            number: self.waited,
            range,
            read: false,
            is_buffered: false,
        });
        self.waited
    }

    /// Records that the bytes of `range` have entered the buffer.
    pub(crate) fn note_buffered(&mut self, range: FileRange) {
        for write in &mut self.waiting {
            write.is_buffered |= write.range.overlap(range) == write.range;
        }
    }

    /// Returns the first part of `range` that a write-back must omit, because a pending write has
    /// buffered it. A page that was read again during that write lacks its bytes.
    pub(crate) fn overwritten(&self, range: FileRange) -> Option<FileRange> {
        let buffered = self.waiting.iter().filter(|write| write.is_buffered);
        let parts = buffered.map(|write| write.range.overlap(range));
        parts
            .filter(|part| !part.is_empty())
            .min_by_key(|part| part.start)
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
        if self.invalidation.is_none() && self.reads.is_empty() && self.waiting.is_empty() {
            self.presence = Presence::Ending;
        }
        self.invalidation
            .get_or_insert_with(|| Invalidation::everything(leased));
    }

    pub(crate) fn is_invalidating(&self) -> bool {
        self.invalidation.is_some()
    }

    /// Whether an invalidation runs that has omitted no page with data.
    pub(crate) fn drops_all(&self) -> bool {
        self.invalidation
            .as_ref()
            .is_some_and(|all| !all.has_skipped)
    }

    /// Returns the next range to invalidate, if any.
    pub(crate) fn next_range(&mut self, now: Duration) -> Option<FileRange> {
        let slow = self.slow_reads(now);
        self.invalidation.as_mut()?.next(&slow)
    }

    /// During an invalidation, whether the cached state is valid until the acknowledgement.
    pub(crate) fn was_leased(&self) -> Option<bool> {
        self.invalidation.as_ref().map(|all| all.was_leased)
    }

    /// Whether a read may fill the pages of `range` now.
    pub(crate) fn may_admit(&self, range: FileRange) -> bool {
        self.invalidation
            .as_ref()
            .is_none_or(|all| all.may_admit(range))
    }

    /// Whether a read whose last page is beyond the file's `size` must wait. The kernel would not
    /// learn that size during an invalidation.
    pub(crate) fn hides_end(&self, range: FileRange, size: u64) -> bool {
        self.invalidation
            .as_ref()
            .is_some_and(Invalidation::is_under_way)
            && size <= held_by(range).start
    }

    /// Whether a read that began after so many `recalls` may fill the pages of `range` with its data.
    /// During an invalidation, they are then invalidated again.
    pub(crate) fn admit(&mut self, range: FileRange, recalls: u64) -> bool {
        let invalidation = self.invalidation.as_mut();
        self.recalls == recalls && invalidation.is_none_or(|all| all.admit(range))
    }

    /// Records a fetch of new content. No lease covers content fetched during an invalidation.
    pub(crate) fn note_fetched(&mut self) {
        if let Some(invalidation) = &mut self.invalidation {
            invalidation.was_leased = false;
        }
    }

    /// Isolates the pages that pending writes may hold.
    pub(crate) fn part_waiting(&mut self) {
        self.invalidation.iter_mut().for_each(Invalidation::resume);
        let part = |all: &mut Invalidation| self.waiting.iter().for_each(|w| all.part(w.range));
        self.invalidation.iter_mut().for_each(part);
    }

    /// Works around slow reads that may be stalling the invalidation; returns whether that helps.
    pub(crate) fn skip_reads(&mut self, now: Duration) -> bool {
        let slow = self.slow_reads(now);
        let invalidation = self.invalidation.as_mut();
        invalidation.is_some_and(|all| all.repeat_around(&slow))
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
            invalidation.yields = true;
        }
    }

    /// Records that the invalidation makes no progress. Returns whether that is news.
    pub(crate) fn note_stuck(&mut self) -> bool {
        let invalidation = self.invalidation.as_mut();
        invalidation.is_some_and(|all| !std::mem::replace(&mut all.is_stuck, true))
    }

    pub(crate) fn is_stuck(&self) -> bool {
        self.invalidation.as_ref().is_some_and(|all| all.is_stuck)
    }

    /// Records that the invalidation has dropped every page.
    pub(crate) fn note_dropped(&mut self) {
        if self.presence == Presence::Ending {
            self.presence = Presence::Excluded;
        }
    }

    pub(crate) fn end_recall(&mut self) {
        if self.presence == Presence::Ending {
            self.presence = Presence::Possible;
        }
        self.recalls += u64::from(self.invalidation.take().is_some());
    }

    /// Returns the number of completed invalidations.
    pub(crate) fn recalls(&self) -> u64 {
        self.recalls
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// A request leaves a page at any time until its end, and an invalidation drops only the earlier ones.
        #[test]
        fn pages_count_as_absent_only_if_no_request_can_have_left_one(
            steps in prop::collection::vec(0..7, 1..40),
        ) {
            let (mut pages, range) = (KernelPages::default(), FileRange::of(0, 4096));
            let (mut flying, mut has_old, mut has_new) = (Vec::new(), true, false);
            for step in steps {
                match step {
                    0 => flying.push(pages.begin_read(range)),
                    1 => flying.push(pages.begin_write(range)),
                    2 => for number in flying.drain(..) {
                        pages.end_read(number);
                        pages.end_write(number);
                    },
                    3 if flying.is_empty() => pages.note_read(range, Duration::ZERO),
                    4 if !pages.is_invalidating() => {
                        pages.begin_invalidation(true);
                        (has_old, has_new) = (has_old || has_new, false);
                    }
                    5 if pages.is_invalidating() => {
                        pages.note_dropped();
                        pages.end_recall();
                        has_old = false;
                        prop_assert_eq!(pages.are_absent(), !has_new);
                    }
                    _ => pages.end_recall(),
                }
                has_new |= !flying.is_empty() || step == 3;
                prop_assert!(!pages.are_absent() || !has_old && !has_new);
            }
        }
    }
}
