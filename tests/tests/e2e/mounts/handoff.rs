//! Tests that a mount's request threads return to normal after they have served a lone program.

use dfs_tests::{cluster::Cluster, wait};
use std::{collections::BTreeSet, fs, thread, time::Duration};

const PATIENCE: Duration = Duration::from_secs(60);

/// Returns the distinct sets of processors that the threads of a process may use.
fn affinities(pid: u32) -> BTreeSet<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the mount runs");
    let allowed = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let line = status
            .lines()
            .find(|line| line.starts_with("Cpus_allowed:"));
        line.map(str::to_owned)
    };
    threads.flatten().filter_map(allowed).collect()
}

#[test]
fn a_request_thread_is_pinned_only_while_a_lone_program_works() {
    let mut cluster = Cluster::start();
    let pid = cluster.mounts[0].daemon().pid();
    let file = cluster.path().join("file");
    fs::write(&file, "text").expect("is written");
    let has_choice = thread::available_parallelism().is_ok_and(|count| count.get() > 1);
    thread::scope(|scope| {
        let observer = scope.spawn(|| {
            let is_pinned = || !has_choice || affinities(pid).len() == 2;
            wait::until(PATIENCE, "a pinned request thread", is_pinned);
        });
        while !observer.is_finished() {
            assert_eq!(fs::read(&file).expect("is read"), b"text");
        }
    });
    wait::until(PATIENCE, "no pinned thread", || affinities(pid).len() == 1);
    cluster.end();
}
