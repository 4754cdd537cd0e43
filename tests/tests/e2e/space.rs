//! Tests full disks: writers get ENOSPC, deletes work, no data is lost, and freed space is
//! reusable.

mod du;
mod platforms;
mod programs;

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern, wait,
};
use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    thread,
    time::Duration,
};

/// Starts three minions with 200 MB each.
fn on_small_disks(mounts: usize) -> Cluster {
    let shape = Shape {
        mounts,
        minion: vec!["--reserve=16MiB".into()],
        minion_disk: Some(200),
        ..Shape::default()
    };
    let mut cluster = Cluster::of(shape);
    cluster.announce(&[logs::DISK_FULL, logs::MINION_DOWN].concat());
    cluster
}

mod as_root {
    use super::*;

    #[test]
    fn full_minions_return_enospc_until_space_is_freed() {
        let cluster = on_small_disks(1);
        let at = cluster.path().to_path_buf();
        pattern::write(&at.join("kept"), 1, 20 << 20).expect("is written");
        let error =
            pattern::write(&at.join("too-much"), 2, 300 << 20).expect_err("the disks are full");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        fs::create_dir(at.join("folder")).expect("names still work");
        pattern::verify_uncached(&at.join("kept"), 1, 20 << 20).expect("nothing is lost");
        fs::remove_file(at.join("too-much")).expect("is removed");
        wait::until(Duration::from_secs(60), "space to come back", || {
            pattern::write(&at.join("more"), 3, 40 << 20).is_ok()
        });
        pattern::verify_uncached(&at.join("more"), 3, 40 << 20).expect("reads back");
        pattern::verify_uncached(&at.join("kept"), 1, 20 << 20).expect("nothing is lost");
        cluster.end();
    }

    #[test]
    fn one_full_minion_is_skipped() {
        let mut cluster = Cluster::of(Shape {
            minions: 4,
            minion: vec!["--reserve=16MiB".into()],
            minion_disk: Some(400),
            ..Shape::default()
        });
        cluster.announce(&[logs::DISK_FULL, logs::REPLICAS_MOVE].concat());
        let at = cluster.path().to_path_buf();
        pattern::write(&at.join("before"), 1, 20 << 20).expect("is written");
        let ballast = cluster.disks()[1].fill(2 << 20);
        for seed in 2..6 {
            pattern::write(&at.join(format!("{seed}")), seed, 40 << 20)
                .expect("other minions have space");
        }
        fs::remove_file(ballast).expect("is there");
        wait::until(Duration::from_secs(60), "all copies", || {
            let status = cluster.status();
            let whole = status.under_replicated.iter().all(|blocks| *blocks == 0);
            whole
                && status
                    .minions
                    .iter()
                    .all(|one| one.disks[0].failed.is_none())
        });
        pattern::verify_uncached(&at.join("before"), 1, 20 << 20).expect("nothing is lost");
        for seed in 2..6 {
            pattern::verify_uncached(&at.join(format!("{seed}")), seed, 40 << 20)
                .expect("nothing is lost");
        }
        cluster.end();
    }

    /// Only one of three replicas is writable, which is below the minimum. The mount must retain
    /// unsynced writes until the other minion returns.
    #[test]
    fn fsync_waits_while_one_minion_is_full_and_another_is_down() {
        let mut cluster = on_small_disks(1);
        let path = cluster.path().join("log");
        let mut log = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .expect("is made");
        let mut expected = Vec::new();
        let mut append = |log: &mut File, records: u64| {
            for number in 0..records {
                let mut record = vec![0; 40_000];
                pattern::fill(number, expected.len() as u64, &mut record);
                log.write_all(&record).expect("is taken");
                expected.extend(record);
            }
        };
        append(&mut log, 50);
        log.sync_all().expect("all minions have space");
        cluster.minions[1].kill();
        let ballast = cluster.disks()[0].fill(1 << 20);
        thread::scope(|scope| {
            let synced = scope.spawn(|| {
                append(&mut log, 150);
                log.sync_all()
            });
            wait::last(Duration::from_secs(5));
            assert!(!synced.is_finished(), "one copy is not enough");
            cluster.start_minion(1);
            let synced = synced.join().expect("ends");
            synced.expect("two of three are enough");
        });
        assert!(
            pattern::read_uncached(&path).expect("is read") == expected,
            "other bytes"
        );
        fs::remove_file(ballast).expect("is there");
        cluster.mounts[0].restart();
        assert!(fs::read(&path).expect("is read") == expected, "other bytes");
        cluster.end();
    }

    /// When an extending direct write fails, the kernel truncates the file to its cached size. That
    /// size may be stale.
    #[test]
    fn a_failed_direct_write_truncates_no_data_of_another_mount() {
        let cluster = on_small_disks(2);
        let [here, there] = [0, 1].map(|n: usize| cluster.mounts[n].path().join("file"));
        fs::write(&here, vec![1; 1 << 20]).expect("is written");
        let direct = File::options()
            .write(true)
            .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
            .open(&here)
            .expect("opens");
        let mut theirs = File::options().append(true).open(&there).expect("opens");
        theirs.write_all(&vec![2; 1 << 20]).expect("is written");
        theirs.sync_all().expect("has free space");
        let full: Vec<_> = cluster
            .disks()
            .iter()
            .map(|disk| disk.fill(1 << 20))
            .collect();
        // The kernel needs no aligned buffer here. Only the length matters.
        let failed = direct.write_all_at(&vec![3; 64 << 20], 2 << 20);
        let error = failed.expect_err("the disks are full");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        let expected = [vec![1; 1 << 20], vec![2; 1 << 20]].concat();
        for path in [&here, &there] {
            let found = fs::read(path).expect("is read");
            assert!(found.starts_with(&expected), "{} bytes", found.len());
        }
        full.iter()
            .for_each(|ballast| fs::remove_file(ballast).expect("is there"));
        cluster.end();
    }

    #[test]
    fn a_full_master_is_read_only_except_for_deletes() {
        let mut cluster = Cluster::of(Shape {
            master: vec!["--reserve=32MiB".into()],
            master_disk: Some(160),
            ..Shape::default()
        });
        cluster.announce(&[logs::DISK_FULL, logs::MASTER_DOWN].concat());
        let at = cluster.path().to_path_buf();
        fs::create_dir(at.join("d")).expect("a folder");
        for number in 0..500 {
            fs::write(at.join(format!("d/{number}")), format!("{number}")).expect("is written");
        }
        let ballast = cluster.disks()[0].fill(1 << 20);
        // Uses a new name each time, because truncating an existing file is still allowed.
        let mut more = 0;
        let refused = wait::poll(Duration::from_secs(60), || {
            more += 1;
            fs::write(at.join(format!("more-{more}")), vec![7; 4000]).err()
        });
        let error = refused.expect("a full master refuses");
        let errnos = [libc::ENOSPC, libc::EROFS];
        assert!(
            error
                .raw_os_error()
                .is_some_and(|errno| errnos.contains(&errno)),
            "{error}"
        );
        assert!(!cluster.status().alarms.is_empty(), "an alarm is raised");
        for number in 0..250 {
            fs::remove_file(at.join(format!("d/{number}"))).expect("deletes work");
        }
        cluster.restart_master();
        fs::remove_file(ballast).expect("is there");
        wait::until(
            Duration::from_secs(30),
            "the master to take names again",
            || fs::write(at.join("again"), b"x").is_ok(),
        );
        cluster.mounts[0].restart();
        assert_eq!(fs::read_dir(at.join("d")).expect("a folder").count(), 250);
        for number in 250..500 {
            let text = fs::read_to_string(at.join(format!("d/{number}"))).expect("nothing is lost");
            assert_eq!(text, format!("{number}"));
        }
        cluster.end();
    }
}
