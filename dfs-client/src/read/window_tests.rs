//! Tests of read-ahead, by the bytes that it fetches for kinds of access.

use super::*;
use proptest::prelude::*;
use std::collections::BTreeSet;

const MAX: u64 = 32 << 20;
const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;

fn window(is_remote: bool) -> Window {
    Window::new(MAX, is_remote, Arc::default())
}

/// Splits runs into the kernel's requests.
fn requests(runs: impl IntoIterator<Item = (u64, u64)>) -> Vec<FileRange> {
    let split = |(start, len): (u64, u64)| {
        let offsets = (0..len).step_by(128 << 10);
        offsets.map(move |at| FileRange::of(start + at, (len - at).min(128 << 10)))
    };
    runs.into_iter().flat_map(split).collect()
}

/// Returns the fetched pages for 100 needed ones, and the percentage of the reads that had to wait.
fn cost(mut window: Window, reads: &[FileRange]) -> (usize, usize) {
    let pages = |range: FileRange| range.start / PAGE..range.end.div_ceil(PAGE);
    let (mut fetched, mut needed, mut waits) = (BTreeSet::new(), BTreeSet::new(), 0);
    let size = reads.iter().map(|read| read.end).max().unwrap();
    for &read in reads {
        waits += usize::from(pages(read).any(|page| !fetched.contains(&page)));
        let ahead = window.read(read, size, u64::MAX).range;
        fetched.extend(pages(read).chain(pages(ahead.unwrap_or_default())));
        needed.extend(pages(read));
    }
    (
        fetched.len() * 100 / needed.len(),
        waits * 100 / reads.len(),
    )
}

proptest! {
    #[test]
    fn read_ahead_never_exceeds_its_limit(reads in prop::collection::vec((0u64..1 << 26, 1u64..1 << 20), 1..60)) {
        let (habits, mut farthest) = (Arc::<Mutex<Habits>>::default(), 0);
        let mut window = Window::new(4 * MIB, false, habits.clone());
        for (start, len) in reads {
            farthest = farthest.max(start + len);
            if let Some(ahead) = window.read(FileRange::of(start, len), 1 << 26, u64::MAX).range {
                prop_assert!(!ahead.is_empty() && ahead.end <= (farthest + 4 * MIB).min(1 << 26));
            }
        }
        drop(window);
        prop_assert_eq!(habits.lock().leading, 0);
    }

    #[test]
    fn a_stream_is_prefetched_completely_and_only_once(len in 4096u64..1 << 20) {
        let (size, mut window) = (64 << 20, window(false));
        let (mut at, mut asked) = (0, 0);
        while at < size {
            let read = FileRange { start: at, end: (at + len).min(size) };
            if let Some(ahead) = window.read(read, size, u64::MAX).range {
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
fn runs_of_any_length_with_gaps_fetch_little_more_than_they_need() {
    for is_remote in [false, true] {
        for len in [1, 4, 16, 120, 256, 500, 1024, 3000].map(|pages| pages * PAGE) {
            for stride in [2, 4, 16] {
                let count = (2048 * MIB / len).min(4000);
                let reads = requests((0..count).map(|run| (run * stride * len, len)));
                let (fetched, _) = cost(window(is_remote), &reads);
                assert!(
                    fetched <= 115,
                    "{fetched} % for {len} in {stride}, {is_remote}"
                );
            }
        }
    }
}

#[test]
fn threads_on_one_handle_do_not_close_each_others_windows() {
    for part in [4 * MIB, 64 * MIB] {
        let of_thread = |thread| {
            let parts = (thread..256 * MIB / part).step_by(4);
            requests(parts.map(|number| (number * part, part)))
        };
        let threads = [0, 1, 2, 3].map(of_thread);
        let turns = (0..threads[0].len()).flat_map(|at| threads.each_ref().map(|all| all[at]));
        let (_, waits) = cost(window(true), &Vec::from_iter(turns));
        assert!(waits < 10, "{waits} % of the reads wait");
    }
}

#[test]
fn a_stream_stops_at_the_bytes_that_its_neighbour_has_read() {
    let (mut window, part) = (window(true), 16 * MIB);
    let [first, second] = [0, part].map(|start| requests([(start, part)]));
    for (own, neighbour) in first.into_iter().zip(second).take(120) {
        window.read(neighbour, 1 << 30, u64::MAX);
        let ahead = window.read(own, 1 << 30, u64::MAX).range;
        assert!(ahead.is_none_or(|ahead| ahead.end <= part), "{ahead:?}");
    }
}

#[test]
fn many_streams_share_a_lead_that_fits_into_the_cache() {
    let habits = Arc::<Mutex<Habits>>::default();
    let mut windows = [(); 4].map(|()| Window::new(MAX, true, habits.clone()));
    for read in requests([(0, 100 * MIB)]) {
        for window in &mut windows {
            let ahead = window.read(read, 1 << 30, u64::MAX).range;
            assert!(ahead.is_none_or(|ahead| ahead.end <= read.end + SHARED_BYTES / 4));
        }
    }
}

#[test]
fn across_a_network_a_run_fetches_ahead_less_than_its_own_length() {
    let (mut window, start, mut asked) = (window(true), 50 << 20, 0);
    for read in requests([(start, 16 * MIB)]) {
        if let Some(ahead) = window.read(read, 1 << 30, u64::MAX).range {
            let run = read.end - start;
            asked = ahead.end - start;
            assert!(run > MIB && asked <= 2 * run, "{asked} after {run}");
        }
    }
    assert!(asked > 17 * MIB);
}

#[test]
fn across_a_network_the_header_of_a_large_file_fetches_nothing_ahead() {
    let header = FileRange::of(0, PAGE);
    let first = |is_remote, size| window(is_remote).read(header, size, u64::MAX).range;
    assert_eq!(first(true, 1 << 30), None);
    assert!(first(true, 4 << 20).is_some() && first(false, 1 << 30).is_some());
}

#[test]
fn a_header_predicts_the_next_until_a_reader_goes_on() {
    let (size, habits) = (3 << 20, Arc::<Mutex<Habits>>::default());
    let fetched_by = |reads: u64| {
        let mut window = Window::new(MAX, false, habits.clone());
        let reads = (0..reads).map(|n| FileRange::of(n << 14, 1 << 14));
        let ends = reads.map(|read| window.read(read, size, u64::MAX).range.unwrap_or(read).end);
        ends.max().unwrap() >> 14
    };
    assert_eq!([1, 1, 4, 1, 192, 1].map(fetched_by), [65, 1, 4, 4, 192, 65]);
    assert_eq!([24, 24, 192].map(fetched_by)[1..], [24, 192]);
}

#[test]
fn across_a_network_a_seek_fetches_as_much_as_the_last_one_read() {
    let mut window = window(true);
    let mut seek = |(mib, reads): (u64, u64)| {
        let reads = (0..reads).map(|n| FileRange::of((mib << 20) + (n << 15), 1 << 15));
        let ahead = reads.filter_map(|read| window.read(read, 1 << 30, u64::MAX).range);
        ahead.map(|range| range.len() >> 15).sum::<u64>()
    };
    let seeks = [(10, 16), (50, 16), (30, 1), (70, 1)];
    assert_eq!(seeks.map(&mut seek), [0, 15, 15, 0]);
}

#[test]
fn jumps_fetch_nothing_ahead() {
    let mut window = window(false);
    let mut read = |start| window.read(FileRange::of(start, PAGE), 100 << 20, u64::MAX);
    for start in [50 * MIB, 20 * MIB, 90 * MIB, 90 * MIB + PAGE] {
        assert_eq!(read(start), Ahead::default());
    }
    assert!(read(90 * MIB + 2 * PAGE).is_stream);
}
