//! Tests hedged reads: random cold reads while one of three minions runs 10 % of the time or has a
//! slow disk.

use super::disk::SlowDisk;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, long, pattern,
    process::Duty,
    wait::{self, Stopwatch},
};
use std::{
    fs::File,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

const SEED: u64 = 11;
const READ_BYTES: usize = 16 << 10;

/// The delay added to each read of a slow disk.
const SLOW_DISK: Duration = Duration::from_millis(150);

/// The latency allowed beyond three times the usual.
///
/// The minimum hedge delay is 5 ms, and it doubles two or three times before a slow minion is
/// detected. On two busy cores, each of the two requests may also wait for the scheduler.
const MARGIN: Duration = Duration::from_millis(40);

/// Returns shuffled read offsets. Each returns only after all others, so that no cache helps.
fn places(count: u64) -> impl Iterator<Item = u64> {
    let mut places: Vec<u64> = (0..count).collect();
    places.sort_by_key(|place| pattern::mix(*place));
    places
        .into_iter()
        .cycle()
        .map(|place| place * READ_BYTES as u64)
}

/// Reads uncached ranges of a file and returns the latencies in ascending order.
fn read_cold(path: &Path, bytes: u64, round: usize, reads: usize) -> Vec<Duration> {
    let file = File::open(path).expect("is there");
    kernel::evict(&file).expect("is evicted");
    let (mut here, mut expected) = ([0; READ_BYTES], [0; READ_BYTES]);
    let mut took = Vec::new();
    for at in places(bytes / READ_BYTES as u64)
        .skip(round * reads)
        .take(reads)
    {
        let watch = Stopwatch::start();
        file.read_exact_at(&mut here, at).expect("is read");
        took.push(watch.elapsed());
        pattern::fill(SEED, at, &mut expected);
        assert!(here == expected, "other bytes at {at}");
    }
    took.sort_unstable();
    took
}

fn percentile(took: &[Duration], percent: usize) -> Duration {
    took[(took.len() * percent / 100).min(took.len() - 1)]
}

/// Returns the last value of a counter in a mount's log.
fn counted(log: &Path, kind: &str) -> u64 {
    let lines = logs::lines(log);
    let counter = |line: &logs::Line| {
        let line: serde_json::Value = serde_json::from_str(&line.text).ok()?;
        line.get(kind)?.as_u64()
    };
    lines.iter().rev().find_map(counter).unwrap_or(0)
}

/// Writes small files while `body` runs.
fn writing<T>(folder: &Path, body: impl FnOnce() -> T) -> T {
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _ends = wait::Ends(&over);
        scope.spawn(|| {
            for number in 0u64.. {
                if over.load(Ordering::SeqCst) {
                    break;
                }
                let path = folder.join(format!("small-{}", number % 50));
                pattern::write(&path, number, 64 << 10).expect("is written");
                wait::last(Duration::from_millis(50));
            }
        });
        body()
    })
}

/// Returns a cluster that logs hedge counters, a file on it, its size, and the number of reads to
/// make.
fn cluster() -> (Cluster, PathBuf, u64, usize) {
    let mut cluster = Cluster::of(Shape {
        mount: vec![
            "--cache-bytes=16MiB".into(),
            "--log=info,tarpc=off,dfs_client::tasks=debug".into(),
        ],
        ..Shape::default()
    });
    cluster.announce(logs::MINION_DOWN);
    let path = cluster.path().join("file");
    let bytes = if long() { 1 << 30 } else { 48 << 20 };
    let reads = if long() { 20_000 } else { 500 };
    pattern::write(&path, SEED, bytes).expect("is written");
    (cluster, path, bytes, reads)
}

fn print_latencies(when: &str, took: &[Duration]) {
    let [p50, p95, p99, all] = [50, 95, 99, 100].map(|percent| percentile(took, percent));
    println!("{when}: p50 {p50:?}, p95 {p95:?}, p99 {p99:?}, longest {all:?}");
}

/// Asserts that some reads were hedged, within the budget. The mount logs its counts once a second, so this waits
/// for the `least` reads of the measured rounds. Read-ahead spares a few of them, so a further round must follow.
fn assert_hedged_within_budget(cluster: &mut Cluster, least: u64) {
    let log = cluster.mounts[0].daemon().log().to_path_buf();
    wait::until(Duration::from_secs(10), "the counts of reads", || {
        counted(&log, "reads") >= least
    });
    let [all, hedged, won, passed, trials] =
        ["reads", "hedged", "won", "passed", "trials"].map(|kind| counted(&log, kind));
    println!("{all} reads, {hedged} hedged, {won} won, {passed} passed over, {trials} trials");
    assert!((hedged + trials) * 20 <= all + 16 * 20, "beyond the budget");
    assert!(hedged > 0, "nothing was slow");
}

mod alone {
    use super::*;

    #[test]
    fn a_slow_minion_is_not_waited_for_by_readers() {
        let (mut cluster, path, bytes, reads) = cluster();
        let folder = cluster.path().to_path_buf();
        let measure = || {
            read_cold(&path, bytes, 1, reads);
            let usual = read_cold(&path, bytes, 2, reads);
            // Slows each minion in turn, so that the preferred replica is covered.
            let mut slow: Vec<Duration> = Vec::new();
            for (round, minion) in (3..).zip(&cluster.minions) {
                let (stopped, running) = (Duration::from_millis(270), Duration::from_millis(30));
                let duty = Duty::start(minion.pid(), stopped, running);
                slow.extend(read_cold(&path, bytes, round, reads));
                drop(duty);
            }
            slow.sort_unstable();
            (usual, slow, read_cold(&path, bytes, 6, reads))
        };
        let is_well = |usual: &[Duration], slow: &[Duration]| {
            percentile(slow, 99) <= percentile(usual, 99) * 3 + MARGIN
        };
        let mut measured = writing(&folder, measure);
        for _ in 0..2 {
            // Measures again, because the machine itself may have slowed down.
            if !is_well(&measured.0, &measured.1) {
                measured = writing(&folder, measure);
            }
        }
        let (usual, slow, after) = measured;
        print_latencies("usual", &usual);
        print_latencies("slow", &slow);
        print_latencies("after", &after);
        assert_hedged_within_budget(&mut cluster, reads as u64 * 5);
        assert!(is_well(&usual, &slow), "the slow one is waited for");
        cluster.end();
    }
}

mod alone_as_root {
    use super::*;

    #[test]
    fn a_slow_disk_is_not_waited_for_by_readers() {
        let (mut cluster, path, bytes, reads) = cluster();
        read_cold(&path, bytes, 1, reads);
        let usual = read_cold(&path, bytes, 2, reads);
        let mut slow: Vec<Duration> = Vec::new();
        for (round, minion) in (3..).zip(0..3) {
            let disk = SlowDisk::of(&cluster, minion, "pread64,preadv2", SLOW_DISK);
            slow.extend(read_cold(&path, bytes, round, reads));
            drop(disk);
        }
        slow.sort_unstable();
        print_latencies("usual", &usual);
        print_latencies("slow", &slow);
        print_latencies("after", &read_cold(&path, bytes, 6, reads));
        assert_hedged_within_budget(&mut cluster, reads as u64 * 5);
        // The preferred replica is slow for every third block. Without hedging, a third of the reads
        // would wait for its disk.
        assert!(
            percentile(&slow, 95) < SLOW_DISK,
            "the slow disk is waited for"
        );
        cluster.end();
    }
}
