//! Tracks the page-cache ranges to invalidate for a recall, while reads of the file continue. Pure.
//!
//! The kernel invalidates a range only when no read or write holds its pages. A read of such a
//! range therefore cannot wait for the invalidation. It gets the old data, and its range is
//! invalidated again. All other reads wait. Every range after the first is small and quick, so the
//! process ends under any read load.

use super::held::held_by;
use dfs_proto::extent::FileRange;

/// Splits `range` around the page that `write` may hold. That page is invalidated last.
fn cut(range: FileRange, write: FileRange) -> Vec<FileRange> {
    let held = held_by(write);
    let before = FileRange {
        start: range.start,
        end: range.end.min(held.start),
    };
    let after = FileRange {
        start: range.start.max(held.end),
        end: range.end,
    };
    let mut parts = vec![range.overlap(held), before, after];
    parts.retain(|part| !part.is_empty());
    parts
}

/// The range being invalidated, and the queued ranges.
#[derive(Debug)]
pub(super) struct Invalidation {
    now: Option<FileRange>,
    next: Vec<FileRange>,
    /// The cached file state was leased when the recall arrived. State fetched since then may miss
    /// an earlier change.
    pub(super) was_leased: bool,
    /// Invalidation is stalled for an unknown reason, so no read waits.
    yields: bool,
}

impl Invalidation {
    /// Queues the whole file for invalidation.
    pub(super) fn everything(was_leased: bool) -> Invalidation {
        let all = FileRange {
            start: 0,
            end: u64::MAX,
        };
        Invalidation {
            now: None,
            next: vec![all],
            was_leased,
            yields: false,
        }
    }

    /// Returns the next range to invalidate, if any.
    pub(super) fn next(&mut self) -> Option<FileRange> {
        self.now = self.next.pop();
        self.now
    }

    /// Whether a read of `range` may proceed with the old data. If so, queues the range for another
    /// invalidation.
    pub(super) fn admit(&mut self, range: FileRange) -> bool {
        let meets = |one: &FileRange| !one.overlap(range).is_empty();
        let mut all = self.now.iter().chain(&self.next);
        let at_once = self.yields || range.is_empty() || all.any(meets);
        let covers = |one: &FileRange| one.overlap(range) == range;
        if at_once && !self.next.iter().any(covers) {
            self.next.push(range);
        }
        at_once
    }

    /// Isolates the page that a pending write may hold, to invalidate it separately. A held page
    /// has no readable data.
    pub(super) fn part(&mut self, write: FileRange) {
        let parts = |range: FileRange| cut(range, write).into_iter();
        self.next = self.next.drain(..).flat_map(parts).collect();
    }

    /// Works around a pending write that may be stalling the invalidation; returns whether that
    /// helps. Splits the current range around the write's page. If only that page remains and the
    /// write `can_hold` it, skips the page.
    pub(super) fn skip(&mut self, write: FileRange, can_hold: bool) -> bool {
        let held = held_by(write);
        let Some(now) = self.now.filter(|now| !now.overlap(held).is_empty()) else {
            return false;
        };
        let alone = now.overlap(held) == now;
        if alone && !can_hold {
            return false;
        }
        self.now = None;
        if !alone {
            self.next.extend(cut(now, write));
        }
        true
    }

    /// Admits all reads, because the invalidation takes too long.
    pub(super) fn yield_to_all(&mut self) {
        self.yields = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u64, end: u64) -> FileRange {
        FileRange { start, end }
    }

    #[test]
    fn a_read_during_invalidation_proceeds_and_is_invalidated_again() {
        let mut invalidation = Invalidation::everything(true);
        assert!(invalidation.admit(range(0, 10)), "not begun yet");
        assert_eq!(invalidation.next(), Some(range(0, u64::MAX)));
        assert!(invalidation.admit(range(0, 4096)));
        assert!(invalidation.admit(range(0, 4096)), "once is enough");
        assert!(invalidation.admit(range(8192, 12_288)));
        assert_eq!(invalidation.next(), Some(range(8192, 12_288)));
        assert!(!invalidation.admit(range(4096, 8192)), "it waits");
        assert!(invalidation.admit(range(0, 10)), "queued");
        assert_eq!(invalidation.next(), Some(range(0, 4096)));
        assert!(
            !invalidation.admit(range(8192, 8193)),
            "already invalidated"
        );
        assert_eq!(invalidation.next(), None);
        assert!(!invalidation.admit(range(0, 4096)));
    }

    #[test]
    fn invalidation_skips_the_page_held_by_a_pending_write() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.next();
        let write = range(5000, 5010);
        assert!(invalidation.skip(write, false), "the rest is not held");
        assert_eq!(invalidation.next(), Some(range(8192, u64::MAX)));
        assert_eq!(invalidation.next(), Some(range(0, 4096)));
        assert!(!invalidation.skip(write, true), "outside the write's page");
        assert!(invalidation.skip(range(0, 10), true));
        assert_eq!(invalidation.next(), Some(range(4096, 8192)));
        assert!(!invalidation.skip(write, false), "held by another request");
        assert!(invalidation.skip(write, true));
        assert_eq!(invalidation.next(), None);
    }

    #[test]
    fn the_page_of_a_pending_write_is_invalidated_separately() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.part(range(5000, 5010));
        invalidation.part(range(5000, 5010));
        let parts: Vec<_> = std::iter::from_fn(|| invalidation.next()).collect();
        let wanted = [range(8192, u64::MAX), range(0, 4096), range(4096, 8192)];
        assert_eq!(parts, wanted);
    }

    #[test]
    fn a_stalled_invalidation_admits_all_reads() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.next();
        invalidation.next();
        assert!(!invalidation.admit(range(7, 8)));
        invalidation.yield_to_all();
        assert!(invalidation.admit(range(7, 8)));
        assert_eq!(invalidation.next(), Some(range(7, 8)));
    }
}
