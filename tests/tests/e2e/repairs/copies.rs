//! Tests re-replication after minions die permanently or return.

use super::{FILE, REPAIRED, cluster, cluster_of, fill, load, verify, wait_even};
use dfs_proto::{
    minion::Liveness,
    service::{MinionStatus, RepairProgress, Status},
};
use dfs_tests::{
    cluster::{Cluster, Shape},
    long, pattern, shell,
    stall::Meter,
    wait::{self, Stopwatch},
};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The longest pause allowed for an application.
const PAUSE: Duration = Duration::from_secs(5);

/// Waits until every block is fully replicated and more than `before` copies have been made.
fn wait_repaired(cluster: &Cluster, before: u64) -> Status {
    let mut last = None;
    let repaired = wait::poll(REPAIRED, || {
        let status = cluster.status();
        let RepairProgress {
            wanting, copies, ..
        } = status.repairs;
        let whole = status.under_replicated.iter().all(|blocks| *blocks == 0);
        let repaired = whole && wanting == 0 && copies > before && status.surveyed;
        last = Some(status.clone());
        repaired.then_some(status)
    });
    repaired.unwrap_or_else(|| panic!("not repaired within {REPAIRED:?}: {last:#?}"))
}

/// With two replicas, a minion's death leaves unsynced data on one minion only. After
/// re-replication, fsync of the same handle must succeed promptly again.
#[test]
fn fsync_succeeds_after_a_dead_minions_blocks_are_re_replicated() {
    let mut cluster = cluster(2, 2);
    let file = File::create(cluster.path().join("file")).expect("is made");
    file.write_all_at(&[1; 100_000], 0).expect("writes");
    file.sync_all().expect("syncs");
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let ends = wait::Ends(&over);
        // Ensures that there is always unsynced data.
        let writer = scope.spawn(|| {
            for n in 1.. {
                if over.load(Ordering::SeqCst) {
                    break;
                }
                file.write_all_at(&[2; 500_000], n * 500_000)
                    .expect("writes");
                wait::last(Duration::from_millis(5));
            }
        });
        wait::last(Duration::from_secs(1));
        cluster.minions[1].kill();
        drop(ends);
        // The last write may wait for buffer space until a new minion accepts the earlier writes.
        cluster.add_minion();
        writer.join().expect("does not panic");
    });
    wait::until(REPAIRED, "a sync of all that was written", || {
        file.sync_all().is_ok()
    });
    let watch = Stopwatch::start();
    for n in 0..5 {
        file.write_all_at(&[3; 50_000], n * 50_000).expect("writes");
        file.sync_all().expect("syncs");
    }
    let took = watch.elapsed();
    assert!(took < Duration::from_secs(20), "five more took {took:?}");
    cluster.end();
}

/// Two of four minions die permanently, one after the other. A new minion replaces the second.
#[test]
fn blocks_of_dead_minions_are_re_replicated_under_load() {
    let mut cluster = cluster_of(Shape {
        mounts: 2,
        minions: 4,
        ..Shape::default()
    });
    let paths = fill(cluster.path());
    let over = AtomicBool::new(false);
    let folders = [0, 1].map(|n: usize| cluster.mounts[n].path().join(format!("load-{n}")));
    std::thread::scope(|scope| {
        let over = &over;
        let working = folders.each_ref().map(|folder| {
            fs::create_dir(folder).expect("made");
            (
                Meter::start(folder),
                scope.spawn(move || load(folder, over)),
            )
        });
        let ends = wait::Ends(over);
        let mut before = RepairProgress::default();
        for minion in 0..2 {
            let watch = Stopwatch::start();
            cluster.minions[minion].kill();
            if minion == 1 {
                cluster.add_minion();
            }
            // Repairs after the previous death may still be running.
            wait::until(REPAIRED, "the minion to be dead", || {
                cluster.status().minions[minion].liveness == Liveness::Dead
            });
            let repairs = wait_repaired(&cluster, before.copies).repairs;
            let seconds = watch.elapsed().as_secs_f64();
            let megabytes = (repairs.bytes - before.bytes) as f64 / 1e6;
            let copies = repairs.copies - before.copies;
            assert!(repairs.bytes_per_s > 0, "{repairs:?}");
            println!(
                "minion {minion}: {copies} copies, whole after {seconds:.1} s, {:.1} MB/s",
                megabytes / seconds
            );
            before = repairs;
        }
        drop(ends);
        for (meter, load) in working {
            let (stalls, longest) = (meter.end(), load.join().expect("does not panic"));
            println!("the longest pause of a program: {longest:?}, {stalls:?}");
            let most = PAUSE + wait::stood_still();
            // Only the long form runs alone.
            assert!(!long() || longest.max(stalls.longest) < most);
            assert_eq!(stalls.errors, Vec::<String>::new());
        }
    });
    shell::ok(&cluster.dfs("minion remove 1"));
    shell::ok(&cluster.dfs("minion remove 2"));
    shell::ok(&cluster.dfs("check --hurry"));
    verify(&paths);
    // Finally, a single replica must suffice.
    cluster.minions[2].kill();
    cluster.minions[3].kill();
    verify(&paths);
    cluster.end();
}

#[test]
fn a_returning_minion_leaves_no_surplus_replicas() {
    // The blocks of the removed files must be deleted while the minion is away.
    let mut cluster = cluster_of(Shape {
        minions: 4,
        snapshots: false,
        ..Shape::default()
    });
    let paths = fill(cluster.path());
    cluster.minions[1].kill();
    let status = wait_repaired(&cluster, 0);
    assert_eq!(status.repairs.failures, 0, "{status:#?}");
    for path in &paths[..2] {
        fs::remove_file(path).expect("removed");
    }
    cluster.start_minion(1);
    wait_even(&mut cluster, 3);
    let left: Vec<(u64, &PathBuf)> = (0..).zip(&paths).skip(2).collect();
    for (seed, path) in left {
        pattern::verify_uncached(path, seed, FILE).expect("every byte is right");
    }
    cluster.end();
}

#[test]
fn an_idle_open_block_gets_its_missing_replica() {
    let mut cluster = cluster(3, 3);
    cluster.minions[1].kill();
    wait::until(REPAIRED, "a silent minion is noticed", || {
        let status = cluster.status();
        let mut minions = status.minions.iter();
        minions.any(|minion| minion.liveness != Liveness::Alive)
    });
    let path = cluster.path().join("file");
    let half = vec![7; 1 << 20];
    let mut file = File::create(&path).expect("is made");
    file.write_all(&half).expect("two copies are enough");
    file.sync_all().expect("is synced");
    cluster.start_minion(1);
    // The writer holds the block open and is idle.
    wait_repaired(&cluster, 0);
    file.write_all(&half).expect("is written");
    file.sync_all().expect("is synced");
    assert!(pattern::read_uncached(&path).expect("is read") == vec![7; 2 << 20]);
    cluster.end();
}

#[test]
fn re_replication_preserves_punched_ranges() {
    // A snapshot would keep the punched bytes live.
    let mut cluster = cluster_of(Shape {
        snapshots: false,
        ..Shape::default()
    });
    let path = cluster.path().join("file");
    pattern::write(&path, 1, FILE).expect("is written");
    // Only sealed blocks free space, and unmounting seals the block.
    cluster.mounts[0].remount();
    let used = |minion: &MinionStatus| minion.disks.iter().map(|d| d.bytes_used).sum::<u64>();
    let all_used = |cluster: &Cluster| cluster.status().minions.iter().map(used).sum::<u64>();
    wait::until(REPAIRED, "three whole copies", || {
        cluster.status().minions.iter().all(|one| used(one) >= FILE)
    });
    let at = path.display();
    shell::ok(&format!(
        "sync {at}; fallocate -p -o 4MiB -l 12MiB {at}; sync {at}"
    ));
    wait::until(REPAIRED, "the space", || {
        all_used(&cluster) < 3 * (FILE - (11 << 20))
    });
    cluster.add_minion();
    for minion in &mut cluster.minions[..2] {
        minion.kill();
    }
    wait::until(REPAIRED, "two copies", || {
        let status = cluster.status();
        status.under_replicated == [0, 0, status.blocks] && status.repairs.copies > 0
    });
    for data in [2, 3].map(|minion| cluster.minion_data(minion)) {
        let kib = shell::ok(&format!("du -sk {}/blocks | cut -f1", data.display()));
        let kib: u64 = kib.trim().parse().expect("a number");
        assert!(
            kib < (FILE - (11 << 20)) >> 10,
            "{kib} KiB in {}",
            data.display()
        );
    }
    let found = pattern::read_uncached(&path).expect("reads");
    let mut wanted = vec![0; usize::try_from(FILE).expect("fits")];
    pattern::fill(1, 0, &mut wanted);
    wanted[4 << 20..16 << 20].fill(0);
    assert!(found == wanted, "other bytes");
    cluster.end();
}

mod waiting {
    use super::*;

    /// A machine dies with its minion and its mount. The mount's writes stay unsynced, and no fourth
    /// minion can take a new replica. Two replicas must suffice to rename that file over another.
    #[test]
    fn an_unsynced_file_of_a_dead_mount_and_minion_can_replace_another() {
        let mut cluster = cluster_of(Shape {
            mounts: 2,
            ..Shape::default()
        });
        let [here, there] = cluster.paths();
        let bytes = vec![7; 200_000];
        fs::write(here.join("old"), vec![1; 10_000]).expect("is written");
        fs::write(there.join("new"), &bytes).expect("is written");
        cluster.mounts[1].kill();
        cluster.minions[1].kill();
        fs::rename(here.join("new"), here.join("old")).expect("two copies are enough");
        assert!(fs::read(here.join("old")).expect("is read") == bytes);
        cluster.end();
    }
}
