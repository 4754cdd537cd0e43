//! Decides the read-ahead of one handle, by one rule: fetch more only where fetched bytes get used.
//!
//! A stream may fetch ahead a quarter of what it has read in sequence. A new one has no such record, so it
//! may fetch as much as the previous one has read: the header of another file, or the bytes after
//! another seek. Prefetched bytes that nothing reads put the client into debt. Until reads have paid
//! that off, streams fetch only an eighth of their length ahead.

use dfs_proto::extent::FileRange;
use parking_lot::Mutex;
use std::sync::Arc;

/// The least that a stream fetches ahead.
pub(crate) const FIRST_BYTES: u64 = 1 << 20;

/// The run from which a reader across a network counts as a stream. The kernel's read-ahead makes a
/// short one look longer.
const STREAM_BYTES_MIN: u64 = 3 << 19;
/// The same for other readers, in reads.
const STREAM_READS_MIN: u32 = 3;

/// From this size, the start of a file counts as a seek. Many programs read only a header.
const LARGE_FILE_BYTES: u64 = 32 << 20;

/// A file up to this size is fetched whole. A longer start is a header only of a file twice as long.
pub(crate) const HEAD_BYTES_MAX: u64 = 256 << 10;

/// The streams of one handle, such as the threads on a mapping.
const STREAMS_MAX: usize = 8;

/// A stream asks again once it has used so much of its lead, or half of it.
const REFILL_BYTES: u64 = 2 << 20;

/// The read bytes that pay for a wasted one, and the limits of the debt and the savings.
const WASTE_WEIGHT: u64 = 10;
const BALANCES: (i64, i64) = (-320 << 20, 16 << 20);

/// The run for each byte of lead. The lead is wasted when the run ends.
const RUN_PER_LEAD: u64 = 4;
const RUN_PER_LEAD_IN_DEBT: u64 = 8;

/// The lead that all streams of a client share, because it must stay in the cache, and the least share.
const SHARED_BYTES: u64 = 48 << 20;
const SHARE_BYTES_MIN: u64 = 2 << 20;

/// The experience that the handles of a client share.
#[derive(Debug, Default)]
pub(crate) struct Habits {
    /// The part that programs have lately read of larger files, if only their start.
    pub(crate) head: Option<u64>,
    /// The balances of the streams after a seek, and of those from the start of a file.
    balances: [i64; 2],
    /// The streams that have more to prefetch.
    leading: u64,
}

impl Habits {
    fn balance(&mut self, stream: &Stream) -> &mut i64 {
        &mut self.balances[usize::from(stream.span.start == 0)]
    }

    /// Credits a read. A stream that arrives at the end of its file has wasted nothing, and ends a debt.
    fn earn(&mut self, stream: &Stream, read: FileRange, size: u64) {
        let is_complete = read.end >= size && stream.run() >= STREAM_BYTES_MIN;
        let balance = self.balance(stream);
        let least = if is_complete { 0 } else { BALANCES.0 };
        *balance = (balance.saturating_add_unsigned(read.len())).clamp(least, BALANCES.1);
    }

    /// Charges a stream that the reader has left, once. `head` limits the first fetch of a file instead.
    fn charge(&mut self, stream: &mut Stream) {
        if stream.charged.is_none() && (stream.span.start > 0 || stream.span.end > FIRST_BYTES) {
            let (balance, cost) = (self.balance(stream), stream.unused() * WASTE_WEIGHT);
            let left = balance.saturating_sub_unsigned(cost).max(BALANCES.0);
            stream.charged = Some(std::mem::replace(balance, left) - left);
        }
    }

    fn refund(&mut self, stream: &mut Stream) {
        let (charged, balance) = (stream.charged.take(), self.balance(stream));
        *balance += charged.unwrap_or(0);
    }
}

/// The decision at one read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Ahead {
    pub(crate) range: Option<FileRange>,
    /// Whether fetches should include the surrounding bytes.
    pub(crate) is_stream: bool,
}

/// The read-ahead state of one handle.
#[derive(Debug)]
pub(crate) struct Window {
    habits: Arc<Mutex<Habits>>,
    bytes_max: u64,
    /// Whether wasted bytes would cross a network.
    is_remote: bool,
    /// The last used stream comes last.
    streams: Vec<Stream>,
    /// The streams that count in [`Habits::leading`].
    leading: u64,
    /// The size of the file, and the bytes read: in all, and from the start without a gap.
    size: u64,
    total: u64,
    start: u64,
}

impl Window {
    /// Creates a window whose streams fetch up to `bytes_max` ahead.
    pub(crate) fn new(bytes_max: u64, is_remote: bool, habits: Arc<Mutex<Habits>>) -> Window {
        Window {
            habits,
            bytes_max,
            is_remote,
            streams: Vec::new(),
            leading: 0,
            size: 0,
            total: 0,
            start: 0,
        }
    }

    /// Records a read of a file of `size`. The lead is capped at `reach`, but not below [`FIRST_BYTES`].
    pub(crate) fn read(&mut self, read: FileRange, size: u64, reach: u64) -> Ahead {
        let habits = self.habits.clone();
        let habits = &mut *habits.lock();
        (self.size, self.total) = (size, self.total.saturating_add(read.len()));
        if read.start == self.start {
            self.start = read.end;
        }
        let previous = self.streams.last().copied();
        let mut stream = self.take_stream(read, habits);
        habits.earn(&stream, read, size);
        let is_trusted = *habits.balance(&stream) >= 0;
        let is_first = stream.span.start == 0;
        let is_header = |head: &u64| {
            let most = (head * 4).min(HEAD_BYTES_MAX).max(*head);
            is_first && size > HEAD_BYTES_MAX && self.total <= most
        };
        let share = (SHARED_BYTES / habits.leading.max(1)).max(SHARE_BYTES_MIN);
        let most = reach.min(share).max(FIRST_BYTES).min(self.bytes_max);
        let mut ahead = Ahead::default();
        if let Some(head) = habits.head.filter(is_header) {
            ahead.range = rest_of(read, head, size).filter(|_| read.start == 0);
        } else if let Some(lead) = self.lead(&stream, is_trusted).filter(|_| most > 0) {
            ahead.range = refill(&stream, read, lead.min(most), self.limit(&stream));
            ahead.is_stream = true;
        } else if stream.reads == 1 && is_trusted && self.is_remote {
            let expected = previous
                .map(|one| one.run())
                .filter(|run| *run <= FIRST_BYTES);
            ahead.range = expected.and_then(|run| rest_of(read, run, size));
        }
        stream.asked = ahead.range.map_or(stream.asked, |range| range.end);
        self.streams.push(stream);
        let leads =
            |one: &&Stream| one.run() >= STREAM_BYTES_MIN && one.lead() > 0 && one.asked < size;
        let leading = self.streams.iter().filter(leads).count() as u64;
        habits.leading = habits.leading + leading - std::mem::replace(&mut self.leading, leading);
        ahead
    }

    /// Removes the stream that a read continues or begins, and adds the read to it.
    fn take_stream(&mut self, read: FileRange, habits: &mut Habits) -> Stream {
        let distances = self.streams.iter().map(|one| one.distance(read));
        let nearest = (0..)
            .zip(distances)
            .filter_map(|(at, far)| Some((far?, at)))
            .min();
        let Some((_, at)) = nearest else {
            if let Some(last) = self.streams.last_mut() {
                habits.charge(last);
            }
            if self.streams.len() == STREAMS_MAX {
                habits.charge(&mut self.streams.remove(0));
            }
            return Stream::of(read);
        };
        let mut stream = self.streams.remove(at);
        habits.refund(&mut stream);
        stream.absorb(Stream::of(read));
        // Threads that read neighbouring parts become one stream.
        let span = stream.span;
        let is_reached = |one: &mut Stream| {
            span.start < one.span.start && (one.span.start..=one.span.end).contains(&span.end)
        };
        for mut reached in self.streams.extract_if(.., is_reached) {
            habits.refund(&mut reached);
            stream.absorb(reached);
        }
        stream
    }

    /// Returns the offset at which a stream meets the bytes that another has read, or the end of the file.
    fn limit(&self, stream: &Stream) -> u64 {
        let is_ahead =
            |one: &&Stream| one.span.start >= stream.span.end && one.run() >= FIRST_BYTES;
        let starts = self.streams.iter().filter(is_ahead);
        starts.map(|one| one.span.start).fold(self.size, u64::min)
    }

    /// Returns the bytes that a stream has earned to fetch ahead, if any.
    fn lead(&self, stream: &Stream, is_trusted: bool) -> Option<u64> {
        let run = stream.run();
        let is_whole = stream.span.start == 0 && (!self.is_remote || self.size < LARGE_FILE_BYTES);
        let is_stream = match self.is_remote {
            _ if is_whole => run > 0,
            true => run >= STREAM_BYTES_MIN,
            false => run > 0 && stream.reads >= STREAM_READS_MIN,
        };
        let lead = match is_trusted || is_whole && stream.span.end <= FIRST_BYTES {
            true => (run / RUN_PER_LEAD).max(FIRST_BYTES),
            false => run / RUN_PER_LEAD_IN_DEBT,
        };
        (is_stream && lead >= FIRST_BYTES).then_some(lead)
    }

    /// Ends all streams, and records their use of the file.
    pub(crate) fn close(&mut self) {
        if self.streams.is_empty() {
            return;
        }
        let mut habits = self.habits.lock();
        self.streams
            .drain(..)
            .for_each(|mut one| habits.charge(&mut one));
        habits.leading -= std::mem::take(&mut self.leading);
        if self.start > 0 && self.size > HEAD_BYTES_MAX {
            let most = (self.size / 2).clamp(HEAD_BYTES_MAX, FIRST_BYTES);
            habits.head = (self.total <= most).then_some(self.start);
        }
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.close();
    }
}

/// The range that restores a stream's `lead`, if enough of it is used for a large request.
fn refill(stream: &Stream, read: FileRange, lead: u64, limit: u64) -> Option<FileRange> {
    let start = stream.asked.max(read.start);
    let end = stream.span.end.saturating_add(lead).min(limit);
    let is_due = stream.lead() <= lead - (lead / 2).min(REFILL_BYTES);
    (is_due && start < end).then_some(FileRange { start, end })
}

/// The rest of a run of `bytes` that begins with `read`, if that saves a few more reads.
fn rest_of(read: FileRange, bytes: u64, size: u64) -> Option<FileRange> {
    let (start, end) = (read.end, read.start.saturating_add(bytes).min(size));
    (bytes > 2 * read.len() && start < end).then_some(FileRange { start, end })
}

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
    fn absorb(&mut self, other: Stream) {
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

#[cfg(test)]
#[path = "window_tests.rs"]
mod tests;
