//! Tracks the page-cache ranges to invalidate for a recall, while reads of the file continue. Pure.
//!
//! The kernel invalidates a range only when no read or write holds its pages. A quick read of such a
//! range gets the old data, and its range is invalidated again. The pages of any other read are locked
//! and empty, so the invalidation passes around them. That read starts again after the recall.

use dfs_proto::extent::FileRange;

/// The most reads whose ranges are invalidated again, so that the invalidation follows no reader.
const REPEATS_MAX: usize = 32;

/// Splits `range` around `held`, which is invalidated last.
fn cut(range: FileRange, held: FileRange) -> Vec<FileRange> {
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
    repeats: usize,
    /// The current range is blocked for an unknown reason, so no read waits.
    pub(super) yields: bool,
    /// That has lasted so long that the session must not delay other ones any further.
    pub(super) is_stuck: bool,
    /// The page of a pending write was omitted. It may merely have been slow, as during its write-back.
    pub(super) has_skipped: bool,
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
            repeats: 0,
            yields: false,
            is_stuck: false,
            has_skipped: false,
        }
    }

    /// Returns the next range to invalidate, if any. Omits the pages that are `empty`.
    pub(super) fn next(&mut self, empty: &[FileRange]) -> Option<FileRange> {
        (self.now, self.yields, self.is_stuck) = (None, false, false);
        loop {
            let range = self.next.pop()?;
            let Some(empty) = empty.iter().find(|one| !one.overlap(range).is_empty()) else {
                self.now = Some(range);
                return self.now;
            };
            self.next.extend(cut(range, *empty).into_iter().skip(1));
        }
    }

    /// Queues the current range again if it overlaps one of these; returns whether it does.
    pub(super) fn repeat_around(&mut self, empty: &[FileRange]) -> bool {
        let meets = |now: &mut FileRange| empty.iter().any(|one| !one.overlap(*now).is_empty());
        let now = self.now.take_if(meets);
        self.next.extend(now);
        now.is_some()
    }

    /// Whether the kernel is dropping pages, and reads may wait for that.
    pub(super) fn is_under_way(&self) -> bool {
        self.now.is_some() && !self.yields
    }

    fn is_queued(&self, range: FileRange) -> bool {
        range.is_empty() || self.next.iter().any(|one| one.overlap(range) == range)
    }

    /// Whether a read of `range` may return the old data.
    pub(super) fn may_admit(&self, range: FileRange) -> bool {
        let mut all = self.now.iter().chain(&self.next);
        let blocks = all.any(|one| !one.overlap(range).is_empty());
        self.yields || self.is_queued(range) || blocks && self.repeats < REPEATS_MAX
    }

    /// Like [`Invalidation::may_admit`], and queues an admitted range for another invalidation.
    pub(super) fn admit(&mut self, range: FileRange) -> bool {
        let is_admitted = self.may_admit(range);
        if is_admitted && !self.is_queued(range) {
            self.next.push(range);
            self.repeats += 1;
        }
        is_admitted
    }

    /// Queues the current range again, whose invalidation was cancelled.
    pub(super) fn resume(&mut self) {
        self.next.extend(self.now.take());
    }

    /// Isolates the page that a pending write may hold, to invalidate it separately. A held page
    /// has no readable data.
    pub(super) fn part(&mut self, write: FileRange) {
        let parts = |range: FileRange| cut(range, held_by(write)).into_iter();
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
        self.has_skipped |= alone;
        if !alone {
            self.next.extend(cut(now, held));
        }
        true
    }
}

/// The kernel's page size. Unit tests use one size on every machine.
fn page_bytes() -> u64 {
    match cfg!(test) {
        true => 4096,
        false => dfs_host::disk::page_bytes(),
    }
}

/// A write that is not yet acknowledged.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) range: FileRange,
    /// The write's last page has been read since the write arrived.
    pub(super) read: bool,
    /// Its bytes have entered the buffer.
    pub(super) is_buffered: bool,
}

impl Write {
    /// Records a read of the pages in `range`.
    pub(super) fn note_read(&mut self, range: FileRange) {
        self.read |= !held_by(self.range).overlap(range).is_empty();
    }
}

/// Returns the last page of a write, the only one that the kernel may hold. Earlier pages are fully
/// overwritten and unlocked after the copy; a request ends at its first partial page.
pub(super) fn held_by(write: FileRange) -> FileRange {
    last_page(write, page_bytes())
}

/// Returns the whole pages that a read of `range` fills.
pub(super) fn filled_by(range: FileRange) -> FileRange {
    match range.is_empty() {
        true => range,
        false => FileRange {
            start: range.start / page_bytes() * page_bytes(),
            end: held_by(range).end,
        },
    }
}

fn last_page(write: FileRange, page_bytes: u64) -> FileRange {
    let start = write.end.saturating_sub(1) / page_bytes * page_bytes;
    FileRange::of(start, page_bytes)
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
        assert_eq!(invalidation.next(&[]), Some(range(0, u64::MAX)));
        assert!(invalidation.admit(range(0, 4096)));
        assert!(invalidation.admit(range(0, 4096)), "once is enough");
        assert!(invalidation.admit(range(8192, 12_288)));
        assert_eq!(invalidation.next(&[]), Some(range(8192, 12_288)));
        assert!(!invalidation.admit(range(4096, 8192)), "it waits");
        assert!(invalidation.admit(range(0, 10)), "queued");
        assert_eq!(invalidation.next(&[]), Some(range(0, 4096)));
        assert!(
            !invalidation.admit(range(8192, 8193)),
            "already invalidated"
        );
        assert_eq!(invalidation.next(&[]), None);
        assert!(!invalidation.admit(range(0, 4096)));
    }

    #[test]
    fn invalidation_skips_the_page_held_by_a_pending_write() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.next(&[]);
        let write = range(5000, 5010);
        assert!(invalidation.skip(write, false), "the rest is not held");
        assert_eq!(invalidation.next(&[]), Some(range(8192, u64::MAX)));
        assert_eq!(invalidation.next(&[]), Some(range(0, 4096)));
        assert!(!invalidation.skip(write, true), "outside the write's page");
        assert!(invalidation.skip(range(0, 10), true));
        assert_eq!(invalidation.next(&[]), Some(range(4096, 8192)));
        assert!(!invalidation.skip(write, false), "held by another request");
        assert!(invalidation.skip(write, true));
        assert_eq!(invalidation.next(&[]), None);
    }

    #[test]
    fn the_page_of_a_pending_write_is_invalidated_separately() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.part(range(5000, 5010));
        invalidation.part(range(5000, 5010));
        let parts: Vec<_> = std::iter::from_fn(|| invalidation.next(&[])).collect();
        let wanted = [range(8192, u64::MAX), range(0, 4096), range(4096, 8192)];
        assert_eq!(parts, wanted);
    }

    #[test]
    fn a_stalled_invalidation_admits_all_reads() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.next(&[]);
        invalidation.next(&[]);
        assert!(!invalidation.admit(range(7, 8)));
        invalidation.yields = true;
        assert!(invalidation.admit(range(7, 8)));
        assert_eq!(invalidation.next(&[]), Some(range(7, 8)));
        assert!(!invalidation.admit(range(9, 10)), "the stall is over");
    }

    #[test]
    fn invalidation_passes_around_slow_reads() {
        let mut invalidation = Invalidation::everything(true);
        let slow = [range(0, 4096), range(8192, 12_288)];
        assert_eq!(invalidation.next(&slow[..1]), Some(range(4096, u64::MAX)));
        assert!(!invalidation.repeat_around(&slow[..1]));
        assert!(invalidation.repeat_around(&slow));
        let parts: Vec<_> = std::iter::from_fn(|| invalidation.next(&slow)).collect();
        assert_eq!(parts, [range(12_288, u64::MAX), range(4096, 8192)]);
        assert!(!invalidation.admit(slow[1]), "it starts again");
    }

    #[test]
    fn invalidation_does_not_follow_a_reader() {
        let mut invalidation = Invalidation::everything(true);
        invalidation.next(&[]);
        let admitted = (0..1000).filter(|at| invalidation.admit(range(*at, at + 1)));
        assert_eq!(admitted.count(), REPEATS_MAX);
    }

    #[test]
    fn a_write_holds_its_last_page_unless_that_page_is_read() {
        let of = |start, end| FileRange { start, end };
        assert_eq!(held_by(of(0, 8192)), of(4096, 8192));
        assert_eq!(held_by(of(0, 8193)), of(8192, 12_288));
        assert_eq!(last_page(of(0, 8193), 65_536), of(0, 65_536));
        let mut write = Write {
            number: 1,
            range: of(100, 5000),
            read: false,
            is_buffered: false,
        };
        write.note_read(of(0, 4096));
        assert!(!write.read);
        write.note_read(of(8000, 9000));
        assert!(write.read);
    }
}
