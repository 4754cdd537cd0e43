//! Tests kill -9 of a mount while it invalidates pages that a process is reading.

use dfs_tests::{cluster::Cluster, kernel, logs, pattern, process, wait};
use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    thread,
    time::Duration,
};

const BYTES: u64 = 8 << 20;

/// The longest that an application may hang after its mount is killed.
const RELEASED: Duration = Duration::from_secs(5);

/// A mount thread waits in the kernel for a page under read, and that read waits for the mount. No
/// signal breaks this deadlock: a successor must answer the read.
#[test]
fn killing_a_mount_during_invalidation_releases_blocked_readers() {
    let mut cluster = Cluster::with_mounts(2);
    cluster.announce(&[logs::MINION_DOWN, logs::MOUNT_DOWN, &["has crashed"]].concat());
    let [here, there] = [0, 1].map(|n: usize| cluster.mounts[n].path().join("file"));
    pattern::write(&there, 1, BYTES).expect("is written");

    let file = File::open(&here).expect("opens");
    let theirs = File::options().write(true).open(&there).expect("opens");
    cluster.minions.iter().for_each(|minion| minion.freeze());
    // Unscoped threads: a scope would wait for them forever if the test fails.
    let reads = thread::spawn(move || file.read_at(&mut [0; 4096], 0));
    wait::until(RELEASED, "the read to be asked for", || {
        cluster.mounts[0].waiting() > Some(0)
    });
    // A recall passes around the page of that read, but the next open invalidates the whole file.
    theirs.set_len(BYTES + 1).expect("grows");
    theirs.set_len(BYTES).expect("shrinks");
    let path = here.clone();
    let opens = thread::spawn(move || drop(File::open(path)));
    let pid = cluster.mounts[0].daemon().pid();
    wait::until(RELEASED, "the mount to wait for the kernel", || {
        process::has_stuck_thread(pid)
    });
    kernel::signal(pid, libc::SIGKILL).expect("it runs");
    cluster.minions.iter().for_each(|minion| minion.thaw());
    wait::until(
        wait::PATIENCE,
        "the reader and the dead process to be released",
        || reads.is_finished() && !process::has_stuck_thread(pid),
    );
    assert_eq!(reads.join().expect("ends").expect("is read"), 4096);
    opens.join().expect("ends");
    theirs.write_all_at(b"other", 100).expect("is written");
    drop(theirs);
    let found = fs::read(&here).expect("is read");
    assert_eq!(&found[100..105], b"other");
    cluster.end();
}
