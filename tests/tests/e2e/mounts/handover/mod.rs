//! Tests that programs keep their files and locks while a mount's process is reloaded or killed.

mod crashes;
mod lock_files;
mod reloads;

use dfs_tests::{cluster::Cluster, kernel, process::binary, shell, wait};
use std::{
    fs::{self, File},
    io::{Read, Write},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

pub(super) fn reload(point: &Path) -> shell::Ended {
    shell::run(&format!("{:?} reload {point:?}", binary("dfs")))
}

/// The first mount's entry of `dfs mounts --json`.
fn report(cluster: &Cluster) -> serde_json::Value {
    let all: Vec<serde_json::Value> =
        serde_json::from_str(&shell::ok(&format!("{:?} mounts --json", binary("dfs"))))
            .expect("succeeds");
    all.into_iter()
        .find(|mount| mount["point"].as_str() == cluster.path().to_str())
        .unwrap_or_default()
}

fn await_requests(cluster: &Cluster, count: u64) {
    wait::until(wait::PATIENCE, "the requests to wait", || {
        report(cluster)["requests_total"] == count
    });
}

/// Kills the process that serves the first mount.
fn kill(cluster: &mut Cluster) -> u32 {
    cluster.announce(&["has crashed", "connection closed"]);
    let pid = cluster.mounts[0].daemon().pid();
    kernel::signal(pid, libc::SIGKILL).expect("succeeds");
    pid
}

fn await_successor(cluster: &Cluster, of: u32) {
    wait::until(wait::PATIENCE, "a successor", || {
        let report = report(cluster);
        report["state"] == "serves" && report["pid"] != of
    });
}

fn crash(cluster: &mut Cluster) {
    let pid = kill(cluster);
    await_successor(cluster, pid);
}

fn path(file: &File) -> String {
    format!(
        "/proc/{}/fd/{}",
        std::process::id(),
        std::os::fd::AsRawFd::as_raw_fd(file)
    )
}

/// Holds one of each kind of kernel state on the first of two mounts across `replace`.
fn all_state_survives(cluster: &mut Cluster, replace: fn(&mut Cluster)) {
    let [here, there] = cluster.paths();
    shell::ok(&format!(
        "cd {here:?}; mkdir many; touch many/{{1..2000}} lock; seq 9999 | tee removed pinned mapped > cached; cp /bin/sh .; sync . *"
    ));
    let open = |name| {
        File::options()
            .read(true)
            .write(true)
            .open(here.join(name))
            .expect("succeeds")
    };
    let flagged = |name, flags| {
        File::options()
            .write(true)
            .custom_flags(flags)
            .open(here.join(name))
            .expect("succeeds")
    };
    let [mut removed, mapped, cached, lock] = ["removed", "mapped", "cached", "lock"].map(open);
    let (pinned, mut unnamed) = (
        flagged("pinned", libc::O_PATH),
        flagged("", libc::O_TMPFILE),
    );
    // A removal is sure to pin a file only while that is open.
    shell::ok(&format!(
        "cd {here:?}; cat cached > /dev/null; rm removed pinned 3< pinned"
    ));
    let mut mapping = kernel::Mapping::new(&mapped, 4096).expect("succeeds");
    let mut listing = fs::read_dir(here.join("many")).expect("succeeds");
    listing.next().expect("succeeds").expect("succeeds");
    lock.lock().expect("succeeds");
    let pid_file = cluster.folder().join("pid");
    let mut waiter = shell::start(&format!(
        "cd {here:?}; ./sh -c 'flock lock ls many/7; echo done'"
    ));
    let interrupted = shell::start(&format!(
        "echo $$ > {pid_file:?}; exec flock {here:?}/lock true"
    ));
    await_requests(cluster, 2);
    mapping.write(0, b"dirty");

    replace(cluster);

    await_requests(cluster, 2);
    shell::ok(&format!("kill $(cat {pid_file:?})"));
    interrupted.end(wait::PATIENCE).assert_failure();
    assert!(
        File::open(there.join("lock"))
            .expect("succeeds")
            .try_lock()
            .is_err()
            && waiter.runs()
    );
    drop(lock);
    waiter.end(wait::PATIENCE).assert_says("many/7\ndone");
    assert_eq!(listing.map(Result::unwrap).collect::<Vec<_>>().len(), 1999);
    assert_eq!(
        removed.read_to_end(&mut Vec::new()).expect("succeeds"),
        48_888
    );
    assert_eq!(fs::read(path(&pinned)).expect("succeeds").len(), 48_888);
    unnamed.write_all(b"named").expect("succeeds");
    mapping.sync().expect("succeeds");
    shell::ok(&format!(
        "ln -L {} {here:?}/named; cd {there:?}; grep named named; grep ^dirty mapped; echo new 1<> cached; mv sh moved",
        path(&unnamed)
    ));
    let mut bytes = [0; 3];
    cached.read_exact_at(&mut bytes, 0).expect("succeeds");
    assert_eq!((&bytes, here.join("sh").exists()), (b"new", false));
}
