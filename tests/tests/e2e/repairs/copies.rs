//! Minions that die for good, come back, or have damaged blocks: every block gets its copies again.

use super::{FILE, HEALED, cluster, cluster_with, fill, load, verify, wait_even};
use dfs_proto::{
    minion::Liveness,
    service::{MinionStatus, RepairProgress, Status},
};
use dfs_tests::{
    cluster::Cluster,
    pattern,
    process::binary,
    shell,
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

/// Nobody waits for longer.
const PAUSE: Duration = Duration::from_secs(5);

/// Waits until every block has its copies, and more than `before` were made.
fn wait_repaired(cluster: &Cluster, before: u64) -> Status {
    let mut last = None;
    let healed = wait::poll(HEALED, || {
        let status = cluster.status();
        let RepairProgress {
            wanting, copies, ..
        } = status.repairs;
        let whole = status.under_replicated.iter().all(|blocks| *blocks == 0);
        let healed = whole && wanting == 0 && copies > before && status.surveyed;
        last = Some(status.clone());
        healed.then_some(status)
    });
    healed.unwrap_or_else(|| panic!("not healed within {HEALED:?}: {last:#?}"))
}

/// With two copies nobody but the other minion has what the dead one was to sync, until it is copied: then
/// fsync works again, of the same open file, and at once.
#[test]
fn what_a_dead_minion_was_to_sync_is_synced_when_it_is_copied() {
    let mut cluster = cluster(2, 2);
    let file = File::create(cluster.path().join("file")).expect("is made");
    file.write_all_at(&[1; 100_000], 0).expect("writes");
    file.sync_all().expect("syncs");
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let ends = wait::Ends(&over);
        // Something is always written, and not synced yet.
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
        // The last write may wait for room, which there is when somebody takes the earlier ones.
        cluster.add_minion();
        writer.join().expect("does not panic");
    });
    wait::until(HEALED, "a sync of all that was written", || {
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

/// Of four minions one dies for good, and then another one, whose place a new one takes.
#[test]
fn minions_that_die_for_good_are_replaced_by_the_others() {
    let mut cluster = cluster_with(2, 4, 3);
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
            // What the one before has left may be copied still.
            wait::until(HEALED, "its silence", || {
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
            assert!(longest < most && stalls.longest < most);
            assert_eq!(stalls.errors, Vec::<String>::new());
        }
    });
    let (dfs, master) = (binary("dfs"), cluster.address().to_owned());
    let dfs = |what: &str| format!("{} {what} --master {master}", dfs.display());
    shell::ok(&dfs("minion remove 1"));
    shell::ok(&dfs("minion remove 2"));
    shell::ok(&dfs("check --hurry"));
    verify(&paths);
    // Only now does one copy alone have to do.
    cluster.minions[2].kill();
    cluster.minions[3].kill();
    verify(&paths);
    cluster.end();
}

/// A machine with a minion and a mount dies. Nobody syncs what the mount had written, and there is no fourth minion
/// for another copy: two are enough to replace a file by it.
#[test]
fn what_a_dead_mount_and_minion_had_written_replaces_other_files() {
    let mut cluster = cluster_with(2, 3, 3);
    let (here, there) = (
        cluster.path().to_owned(),
        cluster.mounts[1].path().to_owned(),
    );
    let bytes = vec![7; 200_000];
    fs::write(here.join("old"), vec![1; 10_000]).expect("is written");
    fs::write(there.join("new"), &bytes).expect("is written");
    cluster.mounts[1].kill();
    cluster.minions[1].kill();
    fs::rename(here.join("new"), here.join("old")).expect("two copies are enough");
    assert!(fs::read(here.join("old")).expect("is read") == bytes);
    cluster.end();
}

#[test]
fn a_minion_that_comes_back_leaves_no_copy_too_many() {
    let mut cluster = cluster(4, 3);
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
    shell::drop_caches();
    for (seed, path) in left {
        pattern::verify(path, seed, FILE).expect("every byte is right");
    }
    cluster.end();
}

#[test]
fn a_block_that_is_held_open_gets_the_copy_that_it_could_not_have() {
    let mut cluster = cluster(3, 3);
    cluster.minions[1].kill();
    wait::until(HEALED, "a silent minion is noticed", || {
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
    // Its writer holds it open, and does nothing.
    wait_repaired(&cluster, 0);
    file.write_all(&half).expect("is written");
    file.sync_all().expect("is synced");
    shell::drop_caches();
    assert!(fs::read(&path).expect("is read") == vec![7; 2 << 20]);
    cluster.end();
}

#[test]
fn a_copy_with_given_up_ranges_is_as_the_others() {
    let mut cluster = cluster(4, 3);
    let path = cluster.path().join("file");
    pattern::write(&path, 1, FILE).expect("is written");
    // A block gives nothing back before it is ended: that of a mount that has left is.
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.mounts[0].start();
    let used = |minion: &MinionStatus| minion.disks.iter().map(|d| d.bytes_used).sum::<u64>();
    let all_used = |cluster: &Cluster| cluster.status().minions.iter().map(used).sum::<u64>();
    wait::until(HEALED, "the beats", || all_used(&cluster) >= 3 * FILE);
    let minions = cluster.status().minions;
    let holders: Vec<usize> = (0..4).filter(|n| used(&minions[*n]) >= FILE).collect();
    assert_eq!(holders.len(), 3);
    let at = path.display();
    shell::ok(&format!(
        "sync {at}; fallocate -p -o 4MiB -l 12MiB {at}; sync {at}"
    ));
    wait::until(HEALED, "the space", || {
        all_used(&cluster) < 3 * (FILE - (11 << 20))
    });
    for minion in &holders[..2] {
        cluster.minions[*minion].kill();
    }
    wait::until(HEALED, "two copies", || {
        let status = cluster.status();
        status.under_replicated == [0, 0, status.blocks] && status.repairs.copies > 0
    });
    let survivors = (0..4).filter(|minion| !holders[..2].contains(minion));
    let survivors = survivors.map(|minion| cluster.minion_data(minion));
    for data in survivors {
        let kib = shell::ok(&format!("du -sk {}/blocks | cut -f1", data.display()));
        let kib: u64 = kib.trim().parse().expect("a number");
        assert!(
            kib < (FILE - (11 << 20)) >> 10,
            "{kib} KiB in {}",
            data.display()
        );
    }
    shell::drop_caches();
    let found = fs::read(&path).expect("reads");
    let mut wanted = vec![0; usize::try_from(FILE).expect("fits")];
    pattern::fill(1, 0, &mut wanted);
    wanted[4 << 20..16 << 20].fill(0);
    assert!(found == wanted, "other bytes");
    cluster.end();
}
