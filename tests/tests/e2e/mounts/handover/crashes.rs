//! Tests kill -9 of the process that serves a mount, and of its supervisor.

use super::{all_state_survives, await_requests, await_successor, crash, kill, reload, report};
use dfs_tests::{cluster::Cluster, kernel, logs, long, mount, process, shell, wait};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    path::Path,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    thread,
};

/// The settings for Linux 6.9 and newer, and for earlier kernels.
const KERNELS: [&[&str]; 2] = [&[], &["--no-resend"]];

fn two_mounts(settings: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_mounts(0);
    (0..2).for_each(|_| cluster.add_mount_with(settings));
    cluster
}

#[test]
fn files_locks_waiters_mappings_and_listings_survive_a_crash() {
    for settings in KERNELS {
        let mut cluster = two_mounts(settings);
        all_state_survives(&mut cluster, crash);
        cluster.end();
    }
}

#[test]
fn a_change_in_flight_fails_and_the_successor_waits_for_the_master() {
    for settings in KERNELS {
        let mut cluster = two_mounts(settings);
        cluster.announce(logs::MASTER_DOWN);
        let file = File::create(cluster.path().join("file")).unwrap();
        cluster.master.freeze();
        let truncation = thread::spawn(move || file.set_len(5));
        await_requests(&cluster, 1);
        let pid = kill(&mut cluster);
        cluster.master.thaw();
        await_successor(&cluster, pid);
        assert_eq!(
            truncation.join().unwrap().unwrap_err().raw_os_error(),
            Some(libc::EIO)
        );
        cluster.end();
    }
}

#[test]
fn a_file_with_unflushed_writes_fails_and_retains_its_lock_until_the_close() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(
        &[
            logs::MINION_DOWN,
            logs::CALLS_FAIL,
            &["lost in the crash", "are set aside"],
        ]
        .concat(),
    );
    let [here, there] = cluster.paths();
    let [mut lost, mut clean] =
        ["lost", "clean"].map(|name| File::create(here.join(name)).unwrap());
    lost.lock().unwrap();
    cluster.minions.iter().for_each(|minion| minion.freeze());
    clean.write_all(b"go ").unwrap();
    lost.write_all(&vec![7; 500_000]).unwrap();
    crash(&mut cluster);
    cluster.minions.iter().for_each(|minion| minion.thaw());
    clean
        .write_all(b"on")
        .and_then(|()| clean.sync_all())
        .unwrap();
    assert!(lost.write_all(b"more").is_err());
    let other = File::open(there.join("lost")).unwrap();
    assert!(other.try_lock().is_err());
    assert!(kernel::close(lost).is_err());
    assert!(fs::rename(here.join("lost"), here.join("clean")).is_err());
    other.lock().unwrap();
    assert_eq!(report(&cluster)["lineage"]["lost_files"], 1);
    assert_eq!(fs::read(there.join("clean")).unwrap(), b"go on");
    wait::until(wait::PATIENCE, "an alarm with the path", || {
        cluster
            .status()
            .alarms
            .iter()
            .any(|alarm| alarm.remedy.contains("lost writes to /lost"))
    });
    drop((clean, other));
    cluster.end();
}

#[test]
fn a_successor_learns_which_lock_its_frozen_predecessor_has_lost() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
    let [here, there] = cluster.paths();
    let [lost, kept] = ["lost", "kept"].map(|name| open_for_update(&here.join(name)));
    for file in [&lost, &kept] {
        file.write_all_at(b"old", 0).unwrap();
        file.sync_all().unwrap();
        file.lock().unwrap();
    }
    kept.write_all_at(b"new", 0).unwrap();
    cluster.mounts[0].daemon().freeze();
    // The lock is free again when the successor starts.
    File::open(there.join("lost")).unwrap().lock().unwrap();
    crash(&mut cluster);
    kept.write_all_at(b"er", 3).unwrap();
    kept.sync_all().unwrap();
    assert!(lost.write_all_at(b"new", 0).is_err());
    assert!(File::open(there.join("kept")).unwrap().try_lock().is_err());
    File::open(there.join("lost")).unwrap().try_lock().unwrap();
    assert_eq!(fs::read(there.join("kept")).unwrap(), b"newer");
    assert_eq!(fs::read(there.join("lost")).unwrap(), b"old");
    drop((lost, kept));
    cluster.end();
}

fn open_for_update(path: &Path) -> File {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path).expect("succeeds")
}

#[test]
fn unflushed_writes_through_read_write_handles_survive_each_crash() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(logs::MINION_DOWN);
    let [here, there] = cluster.paths();
    shell::ok(&format!("cd {here:?}; truncate -s 1M old; sync old"));
    let files = ["old", "new", "removed"].map(|name| open_for_update(&here.join(name)));
    fs::remove_file(here.join("removed")).unwrap();
    let mut expected = Vec::new();
    for round in 1..=2 {
        cluster.minions.iter().for_each(|minion| minion.freeze());
        expected = [vec![round; 9000], vec![round + 10; 50], vec![round; 90_950]].concat();
        for file in &files {
            file.write_all_at(&vec![round; 100_000], 0).unwrap();
            file.write_all_at(&[round + 10; 50], 9000).unwrap();
        }
        let pid = kill(&mut cluster);
        cluster.minions.iter().for_each(|minion| minion.thaw());
        await_successor(&cluster, pid);
        for name in ["old", "new"] {
            assert!(fs::read(there.join(name)).unwrap()[..100_000] == expected);
        }
    }
    assert!(fs::read(super::path(&files[2])).unwrap() == expected);
    for file in files {
        file.sync_all().and(kernel::close(file)).unwrap();
    }
    assert_eq!(report(&cluster)["lineage"]["lost_files"], 0);
    shell::ok(&cluster.dfs("check"));
    cluster.end();
}

#[test]
fn a_second_sqlite_connection_finds_the_unsynced_commits_after_a_crash() {
    let mut cluster = Cluster::start();
    cluster.announce(&["has crashed", "connection closed"]);
    let (pid, here) = (cluster.mounts[0].daemon().pid(), cluster.path());
    // The index in shared memory outlives the crash, and names the unsynced frames.
    let said = shell::ok(&format!(
        "cd {here:?}; sqlite3 db 'pragma journal_mode = wal' \
            'create table t as select value, hex(randomblob(100)) v from generate_series(1, 200)' > /dev/null
        coproc sqlite3 db
        first=$! input=${{COPROC[1]}}
        echo 'pragma synchronous = normal; update t set v = 1 where value % 20 = 0;
            update t set v = 1 where value = 1; select 1;' >&$input
        read -ru ${{COPROC[0]}}; kill -9 {pid}
        until sqlite3 db 'pragma wal_checkpoint'; do :; done > /dev/null
        echo .quit >&$input; wait $first || true
        sqlite3 db 'pragma integrity_check' 'select count(*), sum(v = 1) from t'"
    ));
    assert_eq!(said.trim(), "ok\n200|11");
    cluster.end();
}

#[test]
fn overtaken_writes_reach_their_writer_after_a_crash() {
    let mut cluster = two_mounts(&[]);
    let expected = ["could not be flushed"];
    cluster.announce(
        &[
            logs::MINION_DOWN,
            logs::MOUNT_DOWN,
            logs::SESSION_LOST,
            &expected,
        ]
        .concat(),
    );
    let [here, there] = cluster.paths();
    let file = open_for_update(&here.join("file"));
    file.sync_all().unwrap();
    cluster.minions.iter().for_each(|minion| minion.freeze());
    file.write_all_at(&[7; 100_000], 0).unwrap();
    shell::ok(&format!("echo newer > {there:?}/file"));
    let pid = kill(&mut cluster);
    cluster.minions.iter().for_each(|minion| minion.thaw());
    await_successor(&cluster, pid);
    let error = file.sync_all().unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EIO));
    assert_eq!(
        shell::ok(&format!("cat {here:?}/dfs-conflicts/*/file")),
        "\x07".repeat(100_000)
    );
    assert_eq!(fs::read(here.join("file")).unwrap(), b"newer\n");
    cluster.end();
}

#[test]
fn each_closed_file_survives_crashes_amid_deferred_changes() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(
        &[
            logs::CALLS_FAIL,
            logs::MOUNT_DOWN,
            &["lost in the crash", "are set aside"],
        ]
        .concat(),
    );
    let [here, there] = cluster.paths();
    static COUNT: AtomicU64 = AtomicU64::new(0);
    static STOP: AtomicBool = AtomicBool::new(false);
    let content = |n: u64| {
        n.to_string()
            .repeat(usize::try_from(n % 4 * 700 + 1).unwrap())
    };
    let writer = thread::spawn(move || {
        let write = |n: u64| {
            let folder = here.join((n / 200).to_string());
            fs::create_dir_all(&folder)?;
            let mut file = File::create(folder.join(format!("{n}.new")))?;
            file.write_all(content(n).as_bytes())?;
            kernel::close(file)?;
            fs::rename(folder.join(format!("{n}.new")), folder.join(n.to_string()))
        };
        let numbers = std::iter::repeat_with(|| COUNT.fetch_add(1, Ordering::Relaxed));
        let numbers = numbers.take_while(|_| !STOP.load(Ordering::Relaxed));
        numbers.filter(|n| write(*n).is_ok()).collect::<Vec<_>>()
    });
    let held = File::open(cluster.path()).unwrap();
    for _ in 0..if long() { 100 } else { 5 } {
        let goal = COUNT.load(Ordering::Relaxed) / 200 * 200 + 460;
        wait::until(wait::PATIENCE, "more files", || {
            COUNT.load(Ordering::Relaxed) > goal
        });
        crash(&mut cluster);
        // A reload resets the supervisor's count of crashes.
        reload(cluster.path()).assert_success();
    }
    STOP.store(true, Ordering::Relaxed);
    let written = writer.join().unwrap();
    assert!(written.len() as u64 > COUNT.load(Ordering::Relaxed) / 2);
    for n in written {
        assert_eq!(
            fs::read_to_string(there.join(format!("{}/{n}", n / 200))).unwrap(),
            content(n)
        );
    }
    held.sync_all().and(kernel::close(held)).unwrap();
    shell::ok(&cluster.dfs("check"));
    cluster.end();
}

#[test]
fn after_a_restart_of_the_master_only_locked_files_fail() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(
        &[
            logs::MASTER_DOWN,
            logs::SESSION_LOST,
            &["cannot be continued"],
        ]
        .concat(),
    );
    let [mut locked, mut plain] =
        ["locked", "plain"].map(|name| File::create(cluster.path().join(name)).unwrap());
    locked.lock().and_then(|()| locked.sync_all()).unwrap();
    cluster.master.kill();
    let pid = kill(&mut cluster);
    cluster.start_master();
    await_successor(&cluster, pid);
    assert!(locked.write_all(b"late").is_err());
    plain.write_all(b"on").unwrap();
    assert!(plain.sync_all().is_err() && plain.sync_all().is_ok());
    assert_eq!(
        fs::read(cluster.mounts[1].path().join("plain")).unwrap(),
        b"on"
    );
    drop((locked, plain));
    cluster.end();
}

#[test]
fn closed_files_arrive_although_the_successor_cannot_continue_the_session() {
    let mut cluster = Cluster::start();
    let expected = ["mounted anew", "are saved in", "the session ended"];
    cluster.announce(&[logs::MASTER_DOWN, logs::SESSION_LOST, &expected].concat());
    let here = cluster.path().join("new");
    fs::create_dir(&here).unwrap();
    shell::ok(&format!("cd {here:?}; echo first > first; sync first ."));
    fs::write(here.join("warm"), "warm").unwrap();
    cluster.master.freeze();
    fs::write(here.join("closed"), "content").unwrap();
    let pid = kill(&mut cluster);
    cluster.master.kill();
    cluster.start_master();
    await_successor(&cluster, pid);
    wait::until(wait::PATIENCE, "the replay", || {
        fs::read(here.join("closed")).is_ok_and(|bytes| bytes == b"content")
    });
    cluster.end();
}

#[test]
fn a_successor_that_is_stopped_in_an_outage_saves_the_closed_files() {
    let mut cluster = Cluster::start();
    let expected = ["are saved in", "the session ended"];
    cluster.announce(
        &[
            logs::MASTER_DOWN,
            logs::SESSION_LOST,
            logs::FATAL,
            &expected,
        ]
        .concat(),
    );
    let here = cluster.path().join("new");
    fs::create_dir(&here).unwrap();
    shell::ok(&format!("cd {here:?}; echo first > first; sync first ."));
    fs::write(here.join("warm"), "warm").unwrap();
    cluster.master.freeze();
    fs::write(here.join("closed"), "content").unwrap();
    let (supervisor, pid) = (cluster.mounts[0].daemon().first_pid(), kill(&mut cluster));
    wait::until(wait::PATIENCE, "a successor with a runtime", || {
        let successor = process::child_of(supervisor).filter(|child| *child != pid);
        let threads = successor.and_then(|child| fs::read_dir(format!("/proc/{child}/task")).ok());
        threads.is_some_and(|threads| threads.count() > 1)
    });
    cluster.mounts[0].daemon().terminate(wait::PATIENCE);
    cluster.master.kill();
    cluster.start_master();
    cluster.mounts[0].start();
    wait::until(wait::PATIENCE, "the saved file", || {
        fs::read(here.join("closed")).is_ok_and(|bytes| bytes == b"content")
    });
    cluster.end();
}

#[test]
fn the_fourth_crash_in_a_minute_ends_the_connection_and_mounts_anew() {
    let mut cluster = Cluster::start();
    cluster.announce(&["mounted anew"]);
    let file = File::create(cluster.path().join("file")).unwrap();
    for _ in 0..4 {
        file.sync_all().unwrap();
        crash(&mut cluster);
    }
    assert_eq!(
        file.sync_all().unwrap_err().raw_os_error(),
        Some(libc::ENOTCONN)
    );
    fs::write(cluster.path().join("other"), "anew").unwrap();
    cluster.end();
}

#[test]
fn the_child_of_a_killed_supervisor_flushes_and_unmounts() {
    let mut cluster = two_mounts(&[]);
    cluster.announce(&["the supervisor has ended"]);
    let [here, there] = cluster.paths();
    let mut file = File::create(here.join("file")).unwrap();
    file.write_all(b"unflushed").unwrap();
    kernel::signal(cluster.mounts[0].daemon().first_pid(), libc::SIGKILL).unwrap();
    wait::until(wait::PATIENCE, "the unmount", || {
        mount::connection(&here).is_none()
    });
    assert_eq!(fs::read(there.join("file")).unwrap(), b"unflushed");
    cluster.mounts[0].restart();
    cluster.end();
}
