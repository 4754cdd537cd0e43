//! Decides the read-ahead of a scan of the mapped file.
//!
//! The kernel's own read-ahead is off: it would read many pages for each row that a lookup needs.

use std::ops::Range;

/// The unit of read-ahead. It is a multiple of all page sizes, and the least that the kernel reads for one call.
pub(super) const UNIT_BYTES: usize = 128 << 10;
/// The distance from which two rows count as on different pages.
const PAGE_BYTES: usize = 4096;
/// The nearby pages that earn one more unit.
const PAGES_PER_UNIT: usize = 4;
/// The largest window.
const UNITS_MAX: usize = 8;

/// The state of one scan.
#[derive(Default)]
pub(super) struct ReadAhead {
    page: usize,
    /// Rises with each nearby page, and halves with each jump.
    streak: usize,
    requested: Range<usize>,
}

impl ReadAhead {
    /// Notes the address of the next row. Returns the numbers of the units to request.
    pub(super) fn advance(&mut self, address: usize) -> Range<usize> {
        let (page, unit) = (address / PAGE_BYTES, address / UNIT_BYTES);
        let distance = page.abs_diff(std::mem::replace(&mut self.page, page)) * PAGE_BYTES;
        if distance == 0 {
            return 0..0;
        }
        if distance > UNIT_BYTES && !self.requested.contains(&unit) {
            self.streak /= 2;
            return 0..0;
        }
        self.streak = (self.streak + 1).min(UNITS_MAX * PAGES_PER_UNIT);
        if !(self.requested.start..=self.requested.end).contains(&unit) {
            self.requested = unit..unit;
        }
        let end = self.requested.end.max(unit + self.streak / PAGES_PER_UNIT);
        self.requested.start = self.requested.start.max(unit.saturating_sub(UNITS_MAX));
        std::mem::replace(&mut self.requested.end, end)..end
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(pages: impl Iterator<Item = usize>) -> Vec<usize> {
        let mut ahead = ReadAhead::default();
        let rows = pages.flat_map(|page| [page * PAGE_BYTES, page * PAGE_BYTES + 100]);
        rows.flat_map(|address| ahead.advance(address)).collect()
    }

    #[test]
    fn only_a_long_scan_of_adjacent_pages_reads_ahead() {
        assert_eq!(requested(3200..6400), Vec::from_iter(100..199 + UNITS_MAX));
        assert!(requested(3200..3203).is_empty());
        assert!(requested((1..1000).map(|step| step * 7919 % 100_000)).is_empty());
    }
}
