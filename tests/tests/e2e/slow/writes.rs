//! Tests outlier ejection: writers avoid a minion that runs 10 % of the time, if enough replicas
//! remain.

use super::disk::SlowDisk;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long, pattern,
    process::Duty,
    shell,
    stall::Meter,
    wait::{self, Stopwatch},
};
use std::{fs::File, io::Write, path::Path, time::Duration};

/// The longest stall allowed for an application.
const STALL: Duration = Duration::from_secs(6);

/// Writes and syncs files sequentially for `during`. Returns bytes per second.
fn pace(folder: &Path, name: &str, during: Duration) -> f64 {
    const BYTES: u64 = 4 << 20;
    let watch = Stopwatch::start();
    let mut files = 0u32;
    while watch.elapsed() < during {
        let path = folder.join(format!("{name}-{}", files % 16));
        pattern::write(&path, u64::from(files), BYTES).expect("is written");
        files += 1;
    }
    f64::from(files) * BYTES as f64 / watch.elapsed().as_secs_f64()
}

fn slow(cluster: &Cluster, minion: usize) -> Duty {
    Duty::start(
        cluster.minions[minion].pid(),
        Duration::from_millis(900),
        Duration::from_millis(100),
    )
}

/// Slows a minion, and writes until blocks have only `left` copies.
fn eject(cluster: &Cluster, minion: usize, left: usize) {
    let _duty = slow(cluster, minion);
    wait::until(wait::PATIENCE, "under-replicated blocks", || {
        pace(cluster.path(), "slow", Duration::from_secs(1));
        let status = cluster.status();
        status.under_replicated.get(left).is_some_and(|n| *n > 0)
    });
}

/// Asserts that writers regain a third of their throughput while a minion is slow. Only the long form
/// runs alone and can measure this.
fn assert_pace_returns(cluster: &Cluster, minion: usize, during: Duration) {
    let folder = cluster.path();
    pace(folder, "first", Duration::from_secs(1));
    // Measures again, because the machine itself may have slowed down.
    let returns = (0..3).any(|_| {
        let usual = pace(folder, "usual", during);
        let _duty = slow(cluster, minion);
        pace(folder, "slow", Duration::from_secs(6));
        let without = pace(folder, "slow", during);
        println!(
            "minion {minion} slow: {:.1} of {:.1} MB/s",
            without / 1e6,
            usual / 1e6
        );
        without * 3.0 > usual
    });
    assert!(returns, "at the pace of the slow one");
}

#[test]
fn writers_eject_a_slow_minion_and_regain_their_throughput() {
    // Snapshots would retain gigabytes of overwritten data.
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(logs::MINION_DOWN);
    let folder = cluster.path().to_path_buf();
    for minion in 0..if long() { 3 } else { 1 } {
        let meter = Meter::start(&folder);
        eject(&cluster, minion, 2);
        if long() {
            assert_pace_returns(&cluster, minion, Duration::from_secs(60));
        }
        let stalls = meter.end();
        assert!(!long() || stalls.longest < STALL, "{stalls:?}");
        assert_eq!(stalls.errors, Vec::<String>::new());
        cluster.wait_alive();
    }
    // The recovered minion is readmitted and gets its share of new blocks.
    wait::until(Duration::from_secs(60), "blocks with all copies", || {
        pattern::write(&folder.join("again"), 9, 4 << 20).expect("is written");
        copies(&cluster, "/again")[0] == "3"
    });
    cluster.end();
}

#[test]
fn a_writer_of_small_synced_records_ejects_a_minion_with_slow_syncs() {
    let mut cluster = Cluster::without_snapshots();
    cluster.announce(logs::MINION_DOWN);
    let mut log = File::create(cluster.path().join("log")).expect("is made");
    let mut record = || {
        log.write_all(&[7; 8192]).expect("is written");
        log.sync_all().expect("is synced");
    };
    record();
    let slow = SlowDisk::of(&cluster, 1, "fsync,fdatasync", Duration::from_millis(600));
    let is_ejected = (0..40).any(|_| {
        record();
        copies(&cluster, "/log").iter().any(|copies| copies == "2")
    });
    assert!(is_ejected);
    drop((slow, log));
    cluster.end();
}

/// Returns the replica count of each extent of a file, from `dfs locate`.
fn copies(cluster: &Cluster, path: &str) -> Vec<String> {
    let said = shell::ok(&cluster.dfs(&format!("locate {path}")));
    let of_extent = |line: &str| {
        let mut fields = line.split_whitespace();
        fields.next()?.parse::<u64>().ok()?;
        fields.nth(4).map(str::to_owned)
    };
    let copies: Vec<String> = said.lines().skip(1).map_while(of_extent).collect();
    assert!(!copies.is_empty(), "{said}");
    copies
}

#[test]
fn the_slower_of_two_minions_is_ejected_if_one_copy_suffices() {
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        master: vec!["--copies-min=1".into()],
        // Snapshots would retain gigabytes of overwritten data.
        snapshots: false,
        ..Shape::default()
    });
    cluster.announce(logs::MINION_DOWN);
    eject(&cluster, 1, 1);
    if long() {
        assert_pace_returns(&cluster, 1, Duration::from_secs(30));
    }
    wait::until(Duration::from_secs(60), "both copies", || {
        let status = cluster.status();
        status.under_replicated.iter().all(|blocks| *blocks == 0)
    });
    cluster.end();
}

#[test]
fn a_slow_minion_is_not_ejected_if_its_copy_is_required() {
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        ..Shape::default()
    });
    cluster.announce(logs::MINION_DOWN);
    let folder = cluster.path().to_path_buf();
    let duty = slow(&cluster, 1);
    let blocks = cluster.status().blocks;
    let pace = pace(&folder, "slow", Duration::from_secs(10));
    // The minion is still slow, so a writer that had ejected it would have left single copies.
    for entry in std::fs::read_dir(&folder).expect("reads").flatten() {
        assert_eq!(entry.metadata().expect("is there").len(), 4 << 20);
        let path = format!("/{}", entry.file_name().display());
        let found = copies(&cluster, &path);
        assert!(
            found.iter().all(|copies| copies == "2"),
            "{path}: {found:?}"
        );
    }
    drop(duty);
    let made = cluster.status().blocks - blocks;
    println!(
        "with a slow one of two: {:.1} MB/s, {made} blocks",
        pace / 1e6
    );

    assert!(made < 20, "{made} blocks: they are sealed too often");
    cluster.end();
}
