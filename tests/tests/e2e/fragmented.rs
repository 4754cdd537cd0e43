//! Tests that punching and compaction free the dead space of partly live blocks.
//!
//! The clusters take no snapshots, which would keep the overwritten bytes live.

use dfs_tests::{cluster::Cluster, kernel, logs, pattern, wait};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{
    fs::{self, File, OpenOptions},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    time::Duration,
};

/// Waits until the minions use at most `most` bytes.
fn wait_used(cluster: &Cluster, most: u64) {
    let patience = Duration::from_secs(90);
    let watch = wait::Stopwatch::start();
    let came = wait::poll(patience, || (cluster.taken() <= most).then_some(()));
    let now = cluster.taken();
    println!(
        "minions take {now} of {most} bytes after {:?}",
        watch.elapsed()
    );
    assert!(
        came.is_some(),
        "minions take {now} bytes and should take {most}"
    );
}

#[test]
fn punching_a_large_file_frees_space_on_the_minions() {
    // The minimum number of replicas, even on a busy machine.
    const COPIES: u64 = 2;
    let mut cluster = Cluster::without_snapshots();
    let path = cluster.path().join("large");
    // Ends a whole block after the hole, whose blocks are thus sealed even if the writer changes minions.
    pattern::write(&path, 1, 114 << 20).expect("is written");
    let file = OpenOptions::new().write(true).open(&path).expect("opens");
    file.sync_all().expect("is synced");
    let before = cluster.taken();
    assert!(before >= COPIES * (100 << 20), "{before}");

    let (at, len) = (8 << 20, 40 << 20);
    let punch = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
    kernel::fallocate(&file, punch, at, len).expect("is punched");
    // One piece remains at each edge of the hole.
    wait_used(&cluster, before - COPIES * (len - (256 << 10)));
    let status = cluster.status();
    assert!(status.alarms.is_empty(), "{:?}", status.alarms);

    for minion in 0..3 {
        cluster.minions[minion].kill();
        cluster.start_minion(minion);
    }
    cluster.wait_alive();
    let file = File::open(&path).expect("opens");
    kernel::evict(&file).expect("is evicted");
    let mut bytes = vec![1; 1 << 20];
    let mut right = bytes.clone();
    for mebibyte in 0..100_u64 {
        let offset = mebibyte << 20;
        file.read_exact_at(&mut bytes, offset).expect("reads");
        match offset >= at && offset < at + len {
            true => right.fill(0),
            false => pattern::fill(1, offset, &mut right),
        }
        assert!(bytes == right, "wrong bytes at {offset}");
    }
    assert!(cluster.taken() < before);
    cluster.announce(logs::MINION_DOWN);
    cluster.end();
}

/// A file, with the seed last written to each page.
struct Pages {
    file: File,
    seeds: Vec<u64>,
    random: SmallRng,
    writes: u64,
}

const PAGE: usize = 4096;

impl Pages {
    /// Writes a file of `bytes` bytes sequentially.
    fn write(path: &Path, bytes: u64) -> Pages {
        pattern::write(path, 0, bytes).expect("is written");
        let file = OpenOptions::new().read(true).write(true).open(path);
        let file = file.expect("opens");
        file.sync_all().expect("is synced");
        let pages = usize::try_from(bytes).expect("few") / PAGE;
        Pages {
            file,
            seeds: vec![0; pages],
            random: SmallRng::seed_from_u64(5),
            writes: 0,
        }
    }

    /// Writes 4 or 16 KiB at a random offset, syncing occasionally. Returns the length written.
    fn overwrite(&mut self) -> u64 {
        let pages = if self.random.random_range(0..3) == 0 {
            4
        } else {
            1
        };
        let first = self.random.random_range(0..=self.seeds.len() - pages);
        self.writes += 1;
        let mut bytes = vec![0; pages * PAGE];
        let at = (first * PAGE) as u64;
        pattern::fill(self.writes, at, &mut bytes);
        self.file.write_all_at(&bytes, at).expect("is written");
        if self.writes.is_multiple_of(32) {
            self.file.sync_data().expect("is synced");
        }
        self.seeds[first..first + pages].fill(self.writes);
        bytes.len() as u64
    }
}

/// Asserts that each page of a file has the pattern of its seed.
fn check(path: &Path, seeds: &[u64]) {
    let bytes = fs::read(path).expect("reads");
    assert_eq!(bytes.len(), seeds.len() * PAGE);
    let mut right = vec![0; PAGE];
    let pages = bytes.chunks(PAGE).zip(seeds);
    for (at, (page, seed)) in (0..).step_by(PAGE).zip(pages) {
        pattern::fill(*seed, at, &mut right);
        assert!(page == right, "wrong bytes at {at}");
    }
}

/// Copies of each block.
const COPIES: u64 = 3;

/// Overwrites a file of `size` bytes at random until `is_enough` of the bytes written. Asserts that
/// its blocks then shrink to 1.5 times its size. Returns their peak size in bytes.
fn overwrite_and_settle(size: u64, mut is_enough: impl FnMut(u64) -> bool) -> u64 {
    let mut cluster = Cluster::without_snapshots();
    let path = cluster.path().join("database");
    let mut pages = Pages::write(&path, size);
    let (mut written, mut peak) = (0, 0);
    while !is_enough(written) {
        let next = written + size / 4;
        while written < next {
            written += pages.overwrite();
        }
        peak = peak.max(cluster.taken());
        assert_eq!(pages.file.metadata().expect("is there").len(), size);
    }
    pages.file.sync_all().expect("is synced");
    let changed = pages.file.metadata().expect("is there");
    let Pages { file, seeds, .. } = pages;
    drop(file);

    // Only sealed blocks are compacted, and unmounting seals the open one.
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    // The sixteenth covers the headers and indexes of the pieces.
    wait_used(&cluster, COPIES * (size * 3 / 2 + size / 16));
    cluster.mounts[0].start();
    check(&path, &seeds);
    let now = fs::metadata(&path).expect("is there");
    assert_eq!(
        now.modified().expect("known"),
        changed.modified().expect("known")
    );
    assert_eq!(
        (now.ctime(), now.ctime_nsec()),
        (changed.ctime(), changed.ctime_nsec())
    );
    let status = cluster.status();
    assert!(status.alarms.is_empty(), "{:?}", status.alarms);
    cluster.end();
    peak
}

#[test]
fn a_file_overwritten_at_random_does_not_grow_beyond_its_size_and_a_half() {
    const SIZE: u64 = 32 << 20;
    overwrite_and_settle(SIZE, |written| written >= 3 * SIZE);
}

#[test]
#[ignore = "a long form: scripts/test --long"]
fn compaction_keeps_pace_with_an_hour_of_overwrites() {
    const SIZE: u64 = 1 << 30;
    /// The mount's open block, plus the source and target of one compaction.
    const OVERHEAD: u64 = 3 * (64 << 20);
    let (clock, mut rate) = (wait::Stopwatch::start(), 0);
    let peak = overwrite_and_settle(SIZE, |written| {
        rate = written / clock.elapsed().as_secs().max(1);
        clock.elapsed() >= Duration::from_secs(3600)
    });
    // Space is freed only after the 10 s grace period for readers, plus the minions' own delay.
    let steady = COPIES * (SIZE * 3 / 2 + OVERHEAD + rate * 30);
    assert!(peak <= steady, "minions took {peak} bytes of {steady}");
}
