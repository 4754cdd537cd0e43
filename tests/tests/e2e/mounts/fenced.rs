//! Tests fencing of a mount that dies or freezes while it holds unsynced data, leases and locks.
//!
//! The other mounts must continue within a bounded time, and only the unsynced data may be lost.

use dfs_proto::timing::Timing;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, long, pattern, tree,
    wait::{self, Stopwatch},
};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Seek, SeekFrom, Write},
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

/// The time limit for an operation that waits for no other mount, even on a busy machine.
const AT_ONCE: Duration = Duration::from_secs(4);

/// The file size, above the inline limit.
const BYTES: usize = 20_000;

fn version(number: u64) -> Vec<u8> {
    let mut bytes = vec![0; BYTES];
    pattern::fill(number, 0, &mut bytes);
    bytes
}

/// The files that the failing mount has open.
struct Held {
    /// Written and synced.
    synced: File,
    /// A whole file overwritten in one write, not synced.
    overwritten: File,
    /// Extended by one write, not synced.
    appended: File,
    /// Created and written once, not synced.
    fresh: File,
    /// Written earlier, then locked entirely.
    locked: File,
}

impl Held {
    /// Opens and writes the files on `mine`, after `others` has cached the existing ones.
    fn take(mine: &Path, others: &Path) -> io::Result<Held> {
        fs::create_dir(mine.join("quiet"))?;
        for name in ["closed", "overwritten", "appended", "locked", "quiet/file"] {
            fs::write(mine.join(name), version(1))?;
            assert_eq!(fs::read(others.join(name))?, version(1), "{name}");
        }
        let open = |name: &str| {
            let mut options = OpenOptions::new();
            options.read(true).write(true).create(true).truncate(false);
            options.open(mine.join(name))
        };
        let held = Held {
            synced: open("synced")?,
            overwritten: open("overwritten")?,
            appended: open("appended")?,
            fresh: open("fresh")?,
            locked: open("locked")?,
        };
        held.locked.lock()?;
        held.synced.write_all_at(&version(2), 0)?;
        held.synced.sync_all()?;
        held.overwritten.write_all_at(&version(2), 0)?;
        let mut end = &held.appended;
        end.seek(SeekFrom::End(0))?;
        end.write_all(&version(2))?;
        held.fresh.write_all_at(&version(2), 0)?;
        Ok(held)
    }
}

/// The duration and name of the surviving mount's longest operation.
#[derive(Default)]
struct Waits(Duration, String);

impl Waits {
    fn time<T>(&mut self, what: &str, operation: impl FnOnce() -> io::Result<T>) -> T {
        let watch = Stopwatch::start();
        let done = operation().unwrap_or_else(|error| panic!("{what}: {error}"));
        if watch.elapsed() > self.0 {
            (self.0, self.1) = (watch.elapsed(), what.to_owned());
        }
        done
    }

    fn judge(self) {
        println!("the longest wait was {:?}, to {}", self.0, self.1);
        assert!(
            self.0 < wait::expiry(Timing::DEFAULT.lease),
            "{:?} to {}",
            self.0,
            self.1
        );
    }
}

/// Verifies and changes the files on the surviving mount while the other is down.
fn go_on(others: &Path, waits: &mut Waits) {
    let mut read = |name: &str| waits.time(&format!("read {name}"), || fs::read(others.join(name)));
    assert!(read("closed") == version(1), "the closed file is intact");
    assert!(
        read("quiet/file") == version(1),
        "the unmodified file is intact"
    );
    assert!(read("synced") == version(2), "the synced file is intact");
    let overwritten = read("overwritten");
    assert!(
        overwritten == version(1) || overwritten == version(2),
        "one version or the other: {} bytes",
        overwritten.len()
    );
    let (appended, both) = (read("appended"), [version(1), version(2)].concat());
    assert!(
        appended == version(1) || appended == both,
        "the append is all or nothing: {} bytes",
        appended.len()
    );
    let fresh = read("fresh");
    assert!(
        fresh.is_empty() || fresh == version(2),
        "the write is all or nothing: {} bytes",
        fresh.len()
    );
    let at = |name: &str| others.join(name);
    waits.time("rename", || fs::rename(at("closed"), at("moved")));
    waits.time("create", || fs::write(at("new"), version(3)));
    waits.time("write", || fs::write(at("quiet/file"), version(3)));
    waits.time("list", || fs::read_dir(others).map(Iterator::count));
    waits.time("unlink", || fs::remove_file(at("moved")));
    assert!(waits.time("read", || fs::read(at("new"))) == version(3));
}

/// Takes the failed mount's lock.
fn take_lock(others: &Path, waits: &mut Waits) -> File {
    let mut options = OpenOptions::new();
    let opened = options.read(true).write(true).open(others.join("locked"));
    let locked = opened.expect("opens");
    let watch = Stopwatch::start();
    locked.lock().expect("is released");
    assert!(
        watch.elapsed() < wait::expiry(Timing::DEFAULT.session),
        "{:?}",
        watch.elapsed()
    );
    waits.time("write under the lock", || {
        locked.write_all_at(&version(3), 0)
    });
    waits.time("fsync under the lock", || locked.sync_all());
    locked
}

fn two_mounts(shape: Shape) -> (Cluster, PathBuf, PathBuf) {
    let mut cluster = Cluster::of(Shape { mounts: 2, ..shape });
    cluster.announce(&[logs::MASTER_DOWN, logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
    let [mine, others] = cluster.paths();
    (cluster, mine, others)
}

fn overtake_a_frozen_mount(restart_again: bool) {
    let (mut cluster, mine, others) = two_mounts(Shape::default().with_short_terms());
    let names = ["truncated", "written", "left"];
    let files = names.map(|name| {
        let file = File::create(mine.join(name)).expect("is made");
        file.write_all_at(&version(1), 0).expect("writes");
        file.sync_all().expect("syncs");
        file
    });
    for file in &files {
        file.write_all_at(&version(2), 0).expect("writes");
    }
    cluster.mounts[0].daemon().freeze();
    cluster.restart_master();
    let mut waits = Waits::default();
    waits.time("write anew", || {
        fs::write(others.join("truncated"), version(3))
    });
    let open = OpenOptions::new().write(true).open(others.join("written"));
    let open = open.expect("opens");
    waits.time("write", || open.write_all_at(&version(3), 0));
    waits.time("sync", || open.sync_all());
    waits.judge();
    if restart_again {
        cluster.restart_master();
    }
    cluster.mounts[0].daemon().thaw();
    // After this write the mount has resumed, in the old session or a new one, and has flushed.
    fs::write(mine.join("new"), "new").expect("goes on");
    drop(files);
    for _ in 0..2 {
        for path in [&mine, &others] {
            for name in ["truncated", "written"] {
                let found = fs::read(path.join(name)).expect("reads");
                assert!(found == version(3), "{name} is older");
            }
            let left = fs::read(path.join("left")).expect("reads");
            assert!(left == version(1) || left == version(2), "{}", left.len());
        }
        wait::last(Duration::from_secs(2));
    }
    cluster.end();
}

/// Asserts that the mount logs the loss of its lock, and rejects writes under it.
fn fenced(cluster: &mut Cluster, held: &Held) {
    let log = cluster.mounts[0].daemon().log().to_owned();
    wait::until(
        2 * Timing::DEFAULT.session,
        "the mount to say that its lock is lost",
        || {
            let mut lines = logs::lines(&log).into_iter();
            lines.any(|line| line.text.contains("open file lost"))
        },
    );
    let written = held.locked.write_at(b"x", 0);
    let errno = written.expect_err("the lock is lost").raw_os_error();
    assert_eq!(errno, Some(libc::EIO));
}

/// Asserts that both mounts see each other's changes, without a remount.
fn go_on_together(mine: &Path, others: &Path) {
    for (here, there) in [(mine, others), (others, mine)] {
        for (round, name) in (10..).zip(["overwritten", "appended", "fresh", "locked", "after"]) {
            let file = File::create(here.join(name)).expect("is made");
            file.lock().expect("is unlocked");
            file.write_all_at(&version(round), 0).expect("writes");
            file.sync_all().expect("is synced");
            drop(file);
            let found = fs::read(there.join(name)).expect("reads");
            assert!(found == version(round), "{name}: {} bytes", found.len());
        }
        fs::remove_file(here.join("after")).expect("is removed");
        assert!(!there.join("after").exists());
    }
}

mod waiting {
    use super::*;

    #[test]
    fn a_killed_mount_loses_only_unsynced_data() {
        let (mut cluster, mine, others) = two_mounts(Shape::default());
        let held = Held::take(&mine, &others).expect("a healthy mount");
        cluster.mounts[0].kill();
        let mut waits = Waits::default();
        go_on(&others, &mut waits);
        drop(take_lock(&others, &mut waits));
        waits.judge();
        drop(held);
        cluster.mounts[0].start();
        let differences = tree::differences(&others, &mine);
        assert!(differences.is_empty(), "{differences:?}");
        go_on_together(&mine, &others);
        cluster.end();
    }

    #[test]
    fn a_mount_dying_with_the_master_blocks_only_reads_of_its_dirty_files() {
        let (mut cluster, mine, others) = two_mounts(Shape::default());
        // Not the root, whose listing fails if the starting master takes 0.7 s to answer.
        let (mine, others) = (mine.join("top"), others.join("top"));
        fs::create_dir(&others).expect("is made");
        // Its creator would list it from the cache.
        cluster.mounts[1].remount();
        fs::write(others.join("theirs"), version(1)).expect("writes");
        assert!(mine.join("theirs").exists());
        // Uses a subdirectory: listing the file's parent returns its size, and would wait for the
        // writer. The survivor creates it, because the creator gets its write lease.
        fs::create_dir(others.join("away")).expect("is made");
        let held = File::create(mine.join("away/held")).expect("is made");
        held.write_all_at(&version(2), 0).expect("writes");
        cluster.mounts[0].kill();
        cluster.restart_master();
        let mut waits = Waits::default();
        let read = waits.time("read", || fs::read(others.join("theirs")));
        assert!(read == version(1), "whole");
        let names = waits.time("list", || fs::read_dir(&others).map(Iterator::count));
        assert_eq!(names, 2);
        assert!(waits.0 < AT_ONCE, "{:?} to {}", waits.0, waits.1);
        let found = waits.time("read the dirty file", || fs::read(others.join("away/held")));
        assert!(found.is_empty() || found == version(2), "{}", found.len());
        waits.time("create", || fs::write(others.join("new"), version(3)));
        waits.judge();
        drop(held);
        cluster.end();
    }

    /// A mount can be unresponsive for longer than its lease and return before it is fenced.
    #[test]
    fn a_frozen_mount_overwrites_no_newer_data_after_a_master_restart() {
        overtake_a_frozen_mount(false);
    }

    #[test]
    fn an_overtaken_mount_overwrites_nothing_after_a_second_restart() {
        overtake_a_frozen_mount(true);
    }

    #[test]
    fn a_frozen_mount_reports_lost_writes_and_recovers() {
        let (mut cluster, mine, others) = two_mounts(Shape::default().with_short_terms());
        let held = Held::take(&mine, &others).expect("a healthy mount");
        cluster.mounts[0].daemon().freeze();
        let mut waits = Waits::default();
        go_on(&others, &mut waits);
        let lock = long().then(|| take_lock(&others, &mut waits));
        waits.judge();
        cluster.mounts[0].daemon().thaw();
        if lock.is_some() {
            fenced(&mut cluster, &held);
        }
        let Held {
            synced,
            overwritten,
            appended,
            fresh,
            locked,
        } = held;
        synced.sync_all().expect("it was synced before");
        for (file, name) in [
            (overwritten, "overwritten"),
            (appended, "appended"),
            (fresh, "fresh"),
        ] {
            match file.sync_all() {
                Ok(()) => {
                    let found = fs::read(others.join(name)).expect("reads");
                    assert!(
                        found.ends_with(&version(2)),
                        "{name} was synced and is gone"
                    );
                }
                Err(error) => {
                    println!("{name}: {error}");
                    assert_eq!(error.raw_os_error(), Some(libc::EIO), "{name}: {error}");
                }
            }
        }
        drop((synced, locked, lock));
        let differences = tree::differences(&others, &mine);
        assert!(differences.is_empty(), "{differences:?}");
        go_on_together(&mine, &others);
        cluster.end();
    }
}
