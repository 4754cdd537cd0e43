//! The adaptive read-ahead window of one handle. Pure.
//!
//! The window doubles while reads are sequential, and closes at the first jump. Sequential
//! detection has a tolerance, because the kernel reorders the reads of one stream.
//!
//! While the window is closed, the last short run predicts the next: the header of another file, or the
//! bytes after another seek.

use dfs_proto::extent::FileRange;

/// The first window, in bytes.
pub(crate) const FIRST_BYTES: u64 = 1 << 20;

/// The bytes after a jump from which a reader across a network counts as a stream.
const STREAM_BYTES_MIN: u64 = 3 << 19;

/// From this size, the start of a file counts as a jump. Many programs read only a header.
const LARGE_FILE_BYTES: u64 = 32 << 20;

/// A step forwards or backwards by at most this many bytes is no jump.
const TOLERANCE_BYTES: u64 = 2 << 20;

/// A file up to this size is fetched whole, and a longer start of a file is no header.
pub(crate) const HEAD_BYTES_MAX: u64 = 256 << 10;

/// The most bytes that a seek fetches ahead.
const SEEK_BYTES_MAX: u64 = 1 << 20;

/// The read-ahead state of one reader.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Window {
    /// The expected offset of the next read.
    next: u64,
    /// The window size; 0 during random access.
    bytes: u64,
    /// The end of the range already requested.
    asked: u64,
    bytes_max: u64,
    /// Across a network, the offset of the last jump. The window is then at most the bytes read since.
    jumped_to: Option<u64>,
    /// The bytes that the reader is expected to take from the start of a larger file, if not all.
    head: Option<u64>,
    /// The bytes read since the last jump, in all, and from the start without a gap.
    run: u64,
    total: u64,
    start: u64,
}

impl Window {
    /// Creates a closed window that can grow to `bytes_max`.
    pub(crate) fn new(bytes_max: u64) -> Window {
        Window {
            next: 0,
            bytes: 0,
            asked: 0,
            bytes_max,
            jumped_to: None,
            head: None,
            run: 0,
            total: 0,
            start: 0,
        }
    }

    /// Makes the window follow the bytes read, if wasted ones would cross a network.
    pub(crate) fn across(self, is_remote: bool) -> Window {
        Window {
            jumped_to: is_remote.then_some(0),
            ..self
        }
    }

    /// Sets the expected header, before the first read.
    pub(crate) fn expect(&mut self, head: impl FnOnce() -> Option<u64>) {
        if self.total == 0 {
            self.head = head();
        }
    }

    /// The header to expect of the next file, if the reads of this one show anything.
    pub(crate) fn lesson(&self, size: u64) -> Option<Option<u64>> {
        let is_header = self.total <= HEAD_BYTES_MAX;
        (self.start > 0 && size > HEAD_BYTES_MAX).then(|| is_header.then_some(self.start))
    }

    /// Whether access is sequential.
    pub(crate) fn is_sequential(&self) -> bool {
        self.bytes > 0
    }

    /// Records a read and returns the range to prefetch. The window is capped at `reach`, but not
    /// below its first size.
    pub(crate) fn read(&mut self, read: FileRange, size: u64, reach: u64) -> Option<FileRange> {
        let goes_on = read.start <= self.next.saturating_add(TOLERANCE_BYTES)
            && read.end.saturating_add(TOLERANCE_BYTES) >= self.next;
        self.total += read.len();
        if read.start == self.start {
            self.start = read.end;
        }
        if !goes_on {
            let last = std::mem::replace(&mut self.run, read.len());
            self.next = read.end;
            self.bytes = 0;
            self.jumped_to = self.jumped_to.and(Some(read.start));
            self.asked = read.end;
            let expected = self
                .jumped_to
                .and((last <= SEEK_BYTES_MAX).then_some(last))?;
            return rest_of(read, expected, size);
        }
        self.next = self.next.max(read.end);
        self.run += read.len();
        if let Some(head) = self.head
            && size > HEAD_BYTES_MAX
            && self.total <= (head * 4).min(HEAD_BYTES_MAX)
        {
            return rest_of(read, head, size).filter(|_| read.start == 0);
        }
        let run = self
            .jumped_to
            .map_or(u64::MAX, |start| self.next.saturating_sub(start));
        // The kernel's read-ahead makes a short run look longer.
        if (self.jumped_to > Some(0) || size >= LARGE_FILE_BYTES) && run < STREAM_BYTES_MIN {
            return None;
        }
        if self.bytes == 0 {
            // One read at the start of the file opens the window. After a jump, it takes a second,
            // sequential read.
            self.bytes = FIRST_BYTES.min(self.bytes_max);
            self.asked = read.start;
        }
        // Ask again once half the window was used up, so that requests stay large.
        let bytes = self.bytes.min(reach.min(run).max(FIRST_BYTES));
        let left = self.asked.saturating_sub(self.next);
        if left > bytes / 2 {
            return None;
        }
        let ahead = FileRange {
            start: self.asked.max(read.start),
            end: self.next.saturating_add(bytes).min(size),
        };
        if ahead.is_empty() {
            return None;
        }
        self.asked = ahead.end;
        self.bytes = (self.bytes * 2).min(self.bytes_max);
        Some(ahead)
    }
}

/// The rest of a run of `bytes` that begins with `read`, if that saves a few more reads.
fn rest_of(read: FileRange, bytes: u64, size: u64) -> Option<FileRange> {
    let (start, end) = (read.end, read.start.saturating_add(bytes).min(size));
    (bytes > 2 * read.len() && start < end).then_some(FileRange { start, end })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MAX: u64 = 16 << 20;

    proptest! {
        #[test]
        fn read_ahead_never_exceeds_its_limit(reads in prop::collection::vec((0u64..1 << 26, 1u64..1 << 20), 1..60)) {
            let mut window = Window::new(MAX);
            for (start, len) in reads {
                let read = FileRange::of(start, len);
                if let Some(ahead) = window.read(read, 1 << 26, u64::MAX) {
                    prop_assert!(!ahead.is_empty());
                    prop_assert!(ahead.end <= 1 << 26);
                    prop_assert!(ahead.end <= window.next + MAX);
                }
            }
        }

        #[test]
        fn a_stream_is_prefetched_completely_and_only_once(len in 4096u64..1 << 20) {
            let size = 64 << 20;
            let mut window = Window::new(MAX);
            let (mut at, mut asked) = (0, 0);
            while at < size {
                let read = FileRange { start: at, end: (at + len).min(size) };
                if let Some(ahead) = window.read(read, size, u64::MAX) {
                    prop_assert_eq!(ahead.start, asked);
                    asked = ahead.end;
                }
                prop_assert!(asked >= read.end);
                at = read.end;
            }
            prop_assert_eq!(asked, size);
        }
    }

    #[test]
    fn across_a_network_a_run_fetches_ahead_at_most_its_own_length() {
        let (mut window, start, mut asked) = (Window::new(MAX).across(true), 50 << 20, 0);
        for run in (1..100).map(|reads| reads << 17) {
            if let Some(ahead) = window.read(
                FileRange::of(start + run - (1 << 17), 1 << 17),
                1 << 30,
                u64::MAX,
            ) {
                asked = ahead.end - start;
                assert!(run > 1 << 20 && asked <= 2 * run, "{asked} after {run}");
            }
        }
        assert!(asked > 16 << 20);
    }

    #[test]
    fn across_a_network_the_header_of_a_large_file_fetches_nothing_ahead() {
        let first = |is_remote, size| {
            Window::new(MAX)
                .across(is_remote)
                .read(FileRange::of(0, 4096), size, u64::MAX)
        };
        assert_eq!(first(true, 1 << 30), None);
        assert!(first(true, 4 << 20).is_some() && first(false, 1 << 30).is_some());
    }

    #[test]
    fn a_header_predicts_the_next_until_a_reader_goes_on() {
        let (size, mut head) = (3 << 20, None);
        let mut fetched_by = |reads: u64| {
            let mut window = Window::new(MAX);
            window.expect(|| head);
            let reads = (0..reads).map(|n| FileRange::of(n << 14, 1 << 14));
            let ends = reads.map(|read| window.read(read, size, u64::MAX).unwrap_or(read).end);
            let end = ends.max().unwrap();
            head = window.lesson(size).unwrap();
            end >> 14
        };
        assert_eq!(
            [1, 1, 4, 1, 192, 1].map(&mut fetched_by),
            [65, 1, 4, 4, 192, 65]
        );
    }

    #[test]
    fn across_a_network_a_seek_fetches_as_much_as_the_last_one_read() {
        let mut window = Window::new(MAX).across(true);
        let mut seek = |(mib, reads): (u64, u64)| {
            let reads = (0..reads).map(|n| FileRange::of((mib << 20) + (n << 15), 1 << 15));
            let ahead = reads.filter_map(|read| window.read(read, 1 << 30, u64::MAX));
            ahead.map(|range| range.len() >> 15).sum::<u64>()
        };
        assert_eq!(
            [(10, 16), (50, 16), (30, 1), (70, 1)].map(&mut seek),
            [0, 15, 15, 0]
        );
    }

    #[test]
    fn jumps_fetch_nothing_ahead() {
        let mut window = Window::new(MAX);
        for start in [50 << 20, 20 << 20, 90 << 20] {
            assert_eq!(
                window.read(FileRange::of(start, 4096), 100 << 20, u64::MAX),
                None
            );
            assert!(!window.is_sequential());
        }
        let ahead = window.read(FileRange::of((90 << 20) + 4096, 4096), 100 << 20, u64::MAX);
        assert!(ahead.is_some());
    }
}
