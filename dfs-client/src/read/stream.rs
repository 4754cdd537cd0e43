//! One sequential reader of a file, and the share of its range that it has used. Pure.

use dfs_proto::extent::FileRange;

/// A step by at most this many bytes continues a stream, because the kernel and threads reorder reads.
const TOLERANCE_BYTES: u64 = 2 << 20;

/// A skipped byte cancels so many read ones. A stream thus needs three quarters of its range.
const SKIP_WEIGHT: u64 = 3;

/// A long stream includes the threads that lag by up to this much.
const LAG_BYTES_MAX: u64 = 64 << 20;

/// The bytes from which older reads count half, so that a change of the pattern soon shows.
const TAKEN_BYTES_MAX: u64 = 256 << 20;

/// A series of neighbouring reads.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stream {
    /// From the first to the last byte that was read.
    pub(super) span: FileRange,
    /// The bytes that were read, and those of the span that were not.
    taken: u64,
    skipped: u64,
    pub(super) reads: u32,
    /// The end of the prefetched range.
    pub(super) asked: u64,
    /// The amount that was charged when the reader turned away. A later read gets it back.
    pub(super) charged: Option<i64>,
}

impl Stream {
    pub(super) fn of(read: FileRange) -> Stream {
        Stream {
            span: read,
            taken: read.len(),
            skipped: 0,
            reads: 1,
            asked: read.start,
            charged: None,
        }
    }

    /// The bytes that count as read in sequence.
    pub(super) fn run(&self) -> u64 {
        (self.taken).saturating_sub(self.skipped.saturating_mul(SKIP_WEIGHT))
    }

    /// The prefetched bytes beyond the last read.
    pub(super) fn lead(&self) -> u64 {
        self.asked.saturating_sub(self.span.end)
    }

    /// The prefetched bytes that no read has used so far.
    pub(super) fn unused(&self) -> u64 {
        self.lead() + self.skipped.min(self.asked.saturating_sub(self.span.start))
    }

    /// Returns the distance to a read that may continue the stream.
    pub(super) fn distance(&self, read: FileRange) -> Option<u64> {
        let (next, lag) = (
            self.span.end,
            self.taken.clamp(TOLERANCE_BYTES, LAG_BYTES_MAX),
        );
        let is_near = read.start <= next.saturating_add(self.lead().max(TOLERANCE_BYTES))
            && read.end.saturating_add(lag) >= next;
        let is_dense = self.skipped <= self.taken + TOLERANCE_BYTES;
        (is_near && is_dense).then(|| read.start.abs_diff(next))
    }

    /// Adds a read, or another stream that this one has reached.
    pub(super) fn absorb(&mut self, other: Stream) {
        let span = FileRange {
            start: self.span.start.min(other.span.start),
            end: self.span.end.max(other.span.end),
        };
        let used = other.span.len().saturating_sub(other.skipped);
        self.skipped = (self.skipped + (span.len() - self.span.len())).saturating_sub(used);
        (self.span, self.taken) = (span, (self.taken + other.taken).min(span.len()));
        self.reads = self.reads.saturating_add(other.reads);
        if other.lead() > 0 {
            self.asked = self.asked.max(other.asked);
        }
        if self.taken > TAKEN_BYTES_MAX {
            (self.taken, self.skipped) = (self.taken / 2, self.skipped / 2);
        }
    }
}
