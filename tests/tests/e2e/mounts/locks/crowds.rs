//! Tests that thousands of waiters for locks cost their mount no work, and its other users no turn.

use super::*;
use std::{
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    thread::{self, JoinHandle},
};

const CROWD: usize = 2000;

/// Starts `body` in a small thread, as a separate lock owner with one open file.
fn waiter(path: &Path, body: impl FnOnce(&File) + Send + 'static) -> JoinHandle<()> {
    let path = path.to_owned();
    let started = thread::Builder::new().stack_size(128 << 10).spawn(move || {
        kernel::unshare_descriptors().expect("a table of its own");
        body(&open(&path));
    });
    started.expect("a thread")
}

/// Waits until the master has queued so many requests for a file.
fn await_queue(path: &Path, count: usize) {
    let why = format!("{:?} why {path:?}", dfs_tests::process::binary("dfs"));
    let mut said = String::new();
    let queued = wait::poll(wait::PATIENCE, || {
        said = shell::run(&why).output.replace(',', "");
        let line = format!("waiting for a lock: {count} request");
        said.contains(&line).then_some(())
    });
    assert!(queued.is_some(), "{count} are not queued: {said}");
}

/// The calls of this name that all sessions have made.
fn calls(cluster: &Cluster, name: &str) -> u64 {
    let sessions = cluster.status().sessions;
    sessions.iter().filter_map(|one| one.calls.get(name)).sum()
}

/// The read(2) calls of a process, which include its polls of /proc.
fn reads(pid: u32) -> usize {
    let io = std::fs::read_to_string(format!("/proc/{pid}/io")).expect("it runs");
    let count = io.lines().find_map(|line| line.strip_prefix("syscr: "));
    count.expect("is counted").parse().expect("a number")
}

#[test]
fn two_thousand_waiters_cost_no_work_and_no_neighbour_its_turn() {
    static TURNS: AtomicUsize = AtomicUsize::new(0);
    let mut cluster = cluster(2);
    let (crowded, other) = (paths(&cluster, "crowded"), paths(&cluster, "other"));
    let holder = open(&crowded[1]);
    set(&holder, EXCLUSIVE, 0, 0).expect("free");
    let take_turn = |file: &File| _ = set_and_wait(file, EXCLUSIVE, 0, 0).expect("is granted");
    let crowd = Vec::from_iter((0..CROWD).map(|_| waiter(&crowded[0], take_turn)));
    await_queue(&crowded[1], CROWD);

    let pid = cluster.mounts[0].daemon().pid();
    let (changes, polls) = (calls(&cluster, "change"), reads(pid));
    wait::last(Duration::from_millis(1500));
    let (changes, polls) = (calls(&cluster, "change") - changes, reads(pid) - polls);
    assert!(changes < 20 && polls < CROWD, "{changes}, {polls}");

    // A neighbour of the crowd and its peers on the other mount are served in order of arrival.
    let first = open(&other[1]);
    first.lock().expect("free");
    let peers = Vec::from_iter((0..4).map(|turn| {
        let peer = waiter(&other[turn % 2], move |file| {
            file.lock().expect("is granted");
            assert_eq!(TURNS.fetch_add(1, Relaxed), turn);
            file.unlock().expect("held");
        });
        await_queue(&other[1], turn + 1);
        peer
    }));
    first.unlock().expect("held");
    for peer in peers {
        peer.join().expect("has had its turn");
    }

    set(&holder, UNLOCKED, 0, 0).expect("held");
    for waiter in crowd {
        waiter.join().expect("has had the lock");
    }
    drop((holder, first));
    cluster.end();
}

#[test]
fn a_deadlock_is_found_behind_a_crowd_after_a_reload_and_a_restart() {
    let mut cluster = cluster(2);
    cluster.announce(logs::MASTER_DOWN);
    let paths = paths(&cluster, "crowded");
    let (ours, theirs) = (open(&paths[0]), open(&paths[1]));
    set(&ours, EXCLUSIVE, 0, 1).expect("free");
    set(&theirs, EXCLUSIVE, 1, 1).expect("free");
    let read = |file: &File| _ = set_and_wait(file, SHARED, 1, 1).expect("is granted");
    let crowd = Vec::from_iter((0..300).map(|_| waiter(&paths[0], read)));
    await_queue(&paths[1], 300);
    thread::scope(|scope| {
        let last = scope.spawn(|| set_and_wait(&ours, SHARED, 1, 1));
        await_queue(&paths[1], 301);
        let dfs = dfs_tests::process::binary("dfs");
        shell::ok(&format!("{dfs:?} reload {:?}", cluster.path()));
        cluster.restart_master();
        await_queue(&paths[1], 301);
        let closing = set_and_wait(&theirs, EXCLUSIVE, 0, 1);
        assert_eq!(errno(closing), Some(libc::EDEADLK));
        set(&theirs, UNLOCKED, 1, 1).expect("held");
        last.join().expect("ends").expect("is granted");
    });
    for waiter in crowd {
        waiter.join().expect("has had the lock");
    }
    cluster.end();
}

#[test]
fn a_wait_for_a_lock_outlasts_op_timeout() {
    let mut cluster = cluster(1);
    cluster.add_mount_with(&["--op-timeout=4s"]);
    let paths = paths(&cluster, "held");
    let holder = open(&paths[0]);
    holder.lock().expect("free");
    let waits = waiter(&paths[1], |file| file.lock().expect("is granted"));
    wait::until(wait::PATIENCE, "calls for more than 4 s", || {
        calls(&cluster, "await_lock") > 4 || waits.is_finished()
    });
    holder.unlock().expect("held");
    waits.join().expect("has had the lock");
    cluster.end();
}
