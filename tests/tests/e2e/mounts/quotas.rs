//! Tests directory quotas through two mounts and `df`.

use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, pattern,
    process::binary,
    shell, wait,
};
use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{FileExt, MetadataExt, symlink},
    path::Path,
    time::Duration,
};

const SOON: Duration = Duration::from_secs(20);
const MIB: u64 = 1 << 20;

/// Starts a cluster with a single replica, because replication is not under test.
fn cluster(mounts: usize) -> Cluster {
    Cluster::of(Shape {
        minions: 1,
        copies: 1,
        mounts,
        ..Shape::default()
    })
}

/// Runs `dfs quota`, which must succeed.
fn quota(arguments: &str) -> String {
    shell::ok(&format!("{} quota {arguments}", binary("dfs").display()))
}

/// Whether the error is EDQUOT.
fn is_over(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EDQUOT)
}

/// Writes `bytes` constant bytes and closes the file. Returns the first write or close error.
fn fill(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::create(path)?;
    let part = vec![7; 1 << 16];
    let mut left = bytes;
    while left > 0 {
        let n = usize::try_from(left.min(part.len() as u64)).expect("small");
        (&file).write_all(&part[..n])?;
        left -= n as u64;
    }
    kernel::close(file)
}

/// Returns the named `df` columns for a path.
fn df(path: &Path, columns: &str) -> Vec<u64> {
    let said = shell::ok(&format!("df -B1 --output={columns} {}", path.display()));
    let line = said.lines().last().expect("a line of figures");
    let numbers = line
        .split_whitespace()
        .map(|n| n.parse().expect("a number"));
    numbers.collect()
}

#[test]
fn a_quota_is_enforced_on_every_mount() {
    let cluster = cluster(2);
    let [here, there] = [0, 1].map(|mount| cluster.mounts[mount].path().join("d"));
    fs::create_dir(&here).expect("a directory");
    let said = quota(&format!("set {} --bytes 8MiB --inodes 20", here.display()));
    assert!(said.contains("8.00 MiB") && said.contains("/d"), "{said}");
    assert_eq!(df(&there, "size,used,avail"), [8 * MIB, 0, 8 * MIB]);
    assert_eq!(df(&there, "itotal,iused,iavail"), [20, 1, 19]);

    // Small files hit the inode limit, on either mount.
    for number in 0..19 {
        let at = if number % 2 == 0 { &here } else { &there };
        fs::write(at.join(format!("small-{number}")), b"small").expect("fits the quota");
    }
    for at in [&here, &there] {
        let error = File::create(at.join("one-more")).expect_err("there is no inode left");
        assert!(is_over(&error), "{error}");
        let error = fs::create_dir(at.join("one-more")).expect_err("there is no inode left");
        assert!(is_over(&error), "{error}");
    }
    assert_eq!(df(&here, "itotal,iused,iavail"), [20, 20, 0]);
    fs::write(cluster.path().join("beside"), b"x").expect("is outside the quota");
    fs::remove_file(there.join("small-0")).expect("removes");

    // A large file hits the byte limit, and fails before all of it is sent.
    let big = here.join("small-2");
    let error = fill(&big, 24 * MIB).expect_err("it is larger than the quota");
    assert!(is_over(&error), "{error}");
    let kept = fs::metadata(there.join("small-2"))
        .expect("is there")
        .size();
    assert!(kept <= 8 * MIB, "{kept} bytes are there");
    let left = df(&there, "used,avail");
    assert!(left[0] <= 8 * MIB, "{left:?}");

    // Existing data can be overwritten and truncated. Truncating frees quota.
    fill(&big, 7 * MIB).expect("fits the quota");
    let file = OpenOptions::new().write(true).open(there.join("small-2"));
    let file = file.expect("opens");
    file.write_all_at(&vec![9; 4 << 20], MIB).expect("is taken");
    file.sync_all().expect("no byte more is stored");
    file.set_len(MIB).expect("is truncated");
    drop(file);
    fill(&there.join("small-4"), 5 * MIB).expect("fits after the truncate");
    let used = df(&here, "used")[0];
    assert!((6 * MIB..7 * MIB).contains(&used), "{used}");
    let error = fill(&here.join("small-6"), 3 * MIB).expect_err("exceeds the quota");
    assert!(is_over(&error), "{error}");
    fs::remove_file(here.join("small-4")).expect("removes");
    // The other mount has just closed the file, and reports the close shortly.
    wait::until(SOON, "the last close", || df(&here, "used")[0] < 4 * MIB);
    fill(&here.join("small-6"), 3 * MIB).expect("reuses the freed quota");

    let removed = quota(&format!("remove {}", there.display()));
    assert!(removed.contains("/d"), "{removed}");
    fill(&there.join("big-at-last"), 12 * MIB).expect("nothing limits it");
    cluster.end();
}

#[test]
fn a_write_beyond_the_quota_fails_and_smaller_ones_succeed() {
    let cluster = cluster(1);
    let at = cluster.path().join("d");
    fs::create_dir(&at).expect("a directory");
    quota(&format!("set {} --bytes 1MiB", at.display()));
    let file = File::create(at.join("file")).expect("is made");
    file.write_all_at(&[1; 1000], 0).expect("is taken");
    file.sync_all().expect("fits the quota");
    file.write_all_at(&[5; 100], 0).expect("is inside it");
    let wrote = file.write_all_at(&vec![2; 2 << 20], 1000);
    assert!(wrote.as_ref().is_err_and(is_over), "{wrote:?}");
    file.sync_all().expect("accepted bytes fit");
    file.set_len(1000).expect("is cut");
    let kept = pattern::read_uncached(at.join("file")).expect("is read");
    assert_eq!(
        kept,
        [[5; 100].as_slice(), &[1; 900]].concat(),
        "accepted writes survive"
    );
    file.write_all_at(&[3; 1000], 0).expect("overwrites");
    file.sync_all().expect("an overwrite fits");
    wait::until(SOON, "the committed size", || {
        file.metadata().is_ok_and(|attr| attr.size() == 1000)
    });
    let error = kernel::fallocate(&file, 0, 0, 4 * MIB).expect_err("it never fits");
    assert!(is_over(&error), "{error}");
    file.set_len(1 << 30).expect("a hole takes nothing");
    file.write_all_at(&[4; 1000], 100 * MIB).expect("is taken");
    file.sync_all().expect("fits the quota");
    assert_eq!(df(&at, "used")[0].div_ceil(4096), 1);
    // A truncate that frees space does not wait for writes that exceed the quota.
    let wrote = file.write_all_at(&vec![2; 2 << 20], 1 << 30);
    assert!(wrote.as_ref().err().is_none_or(is_over), "{wrote:?}");
    file.set_len(100 * MIB + 500).expect("is cut");
    drop(file);
    // A clone counts in full.
    fill(&at.join("source"), MIB / 2).expect("fits");
    let source = File::open(at.join("source")).expect("opens");
    let copy = File::create(at.join("copy")).expect("is made");
    let len = usize::try_from(MIB / 2).expect("small");
    let error =
        kernel::copy_range((&source, 0), (&copy, 0), len).expect_err("it would be too much");
    assert!(is_over(&error), "{error}");
    cluster.end();
}

#[test]
fn a_new_quota_counts_an_existing_tree_during_changes() {
    let mut cluster = cluster(2);
    let at = cluster.path().join("d");
    for directory in 0..20 {
        let directory = at.join(format!("{directory}/deep/deeper"));
        fs::create_dir_all(&directory).expect("directories");
        for file in 0..30 {
            fs::write(directory.join(format!("{file}")), [7; 100]).expect("is written");
        }
    }
    let (inside, outside) = (at.join("0/deep"), cluster.path().join("outside"));
    fs::create_dir(&outside).expect("a directory");
    // Another mount changes the tree during the count.
    let busy = cluster.mounts[1].path().join("d");
    let work = shell::start(&format!(
        "cd {}; for i in $(seq 100); do echo more > m$i; mv m$i {}/deep/m$i; ln {}/deep/m$i l$i; done",
        busy.display(),
        3,
        3
    ));
    let said = quota(&format!("set {} --bytes 1GiB --inodes 10000", at.display()));
    assert!(said.contains("10,000"), "{said}");
    let ended = work.end(Duration::from_secs(60));
    ended.assert_success();
    let counted = || {
        let said = quota(&format!("show {}", at.display()));
        (!said.contains("counting")).then_some(())
    };
    assert!(wait::poll(SOON, counted).is_some(), "all is counted");
    let listed = shell::ok(&format!("find {} | wc -l", at.display()));
    // A hard link adds a name but no inode.
    let inodes: u64 = listed.trim().parse::<u64>().expect("a number") - 100;
    assert_eq!(df(&at, "iused"), [inodes]);
    assert_eq!(df(&inside, "itotal,iused"), [10_000, inodes]);
    let stored = 20 * 30 * 100 + 100 * 5;
    let bytes = quota(&format!("show {}", inside.display()));
    assert!(bytes.contains("59.1 KiB"), "{stored} bytes: {bytes}");

    // A nested quota's content counts against both quotas.
    quota(&format!("set {} --inodes 40", inside.display()));
    let said = quota(&format!("list --master {}", cluster.address()));
    assert!(
        said.contains("/d\n") && said.contains("/d/0/deep\n"),
        "{said}"
    );
    assert_eq!(df(&inside, "itotal,iused"), [40, 32]);
    assert_eq!(df(&at, "iused"), [inodes]);

    renames_keep_the_counts(&at, &outside, inodes);
    cluster.announce(logs::MASTER_DOWN);
    cluster.restart_master();
    let said = quota(&format!("show {}", inside.display()));
    assert!(said.contains("32") && said.contains("10,000"), "{said}");
    assert_eq!(df(&at, "itotal,iused"), [10_000, inodes]);
    quota(&format!("remove {}", inside.display()));
    wait::until(SOON, "the inner quota to be gone", || {
        df(&inside, "itotal") == [10_000]
    });
    assert_eq!(df(&inside, "iused"), [inodes]);
    cluster.end();
}

/// A single inode moves between quotas with its usage. A tree gets EXDEV, so `mv` copies it.
fn renames_keep_the_counts(at: &Path, outside: &Path, inodes: u64) {
    fs::rename(at.join("1/deep/deeper/1"), outside.join("1")).expect("a file moves");
    assert_eq!(df(at, "iused"), [inodes - 1]);
    let across = |error: io::Error| error.raw_os_error() == Some(libc::EXDEV);
    let moved = fs::rename(at.join("2"), outside.join("2"));
    assert!(moved.is_err_and(across), "a directory with files does not");
    let linked = fs::hard_link(at.join("1/deep/deeper/2"), outside.join("link"));
    assert!(linked.is_err_and(across), "nor is a file in two quotas");
    shell::ok(&format!(
        "mv {} {}",
        at.join("2").display(),
        outside.display()
    ));
    // A removed inode counts until the mount has closed it.
    wait::until(SOON, "the closes", || df(at, "iused") == [inodes - 34]);
    // A directory with its own quota has a known total, so it can move.
    fs::rename(at.join("0/deep"), outside.join("deep")).expect("it moves");
    assert_eq!(df(at, "iused"), [inodes - 34 - 32]);
    assert_eq!(df(&outside.join("deep"), "itotal,iused"), [40, 32]);
    fs::rename(outside.join("deep"), at.join("0/deep")).expect("and back");
    shell::ok(&format!(
        "mv {} {}",
        outside.join("2").display(),
        at.display()
    ));
    fs::rename(outside.join("1"), at.join("1/deep/deeper/1")).expect("and back");
    assert_eq!(df(at, "iused"), [inodes]);
}

#[test]
fn space_grants_follow_renames_deletions_and_lowered_quotas() {
    let cluster = cluster(2);
    let [here, there] = [0, 1].map(|mount| cluster.mounts[mount].path());
    let at = here.join("d");
    fs::create_dir(&at).expect("a directory");
    quota(&format!("set {} --bytes 1MiB", at.display()));
    for _ in 0..3 {
        fill(&at.join("deleted"), 900 << 10).expect("takes the place of the deleted file");
        fs::remove_file(at.join("deleted")).expect("removes");
    }
    fill(&at.join("text"), 900 << 10).expect("fits");
    for mover in [here, there] {
        let mut log = File::create(here.join("log")).expect("is created");
        log.write_all(b"x").expect("fits");
        fs::rename(mover.join("log"), mover.join("d/log")).expect("moves");
        assert!(log.write_all(&vec![1; 200_000]).is_err_and(|e| is_over(&e)));
        kernel::close(log).expect("accepted bytes fit");
    }
    quota(&format!("set {} --bytes 64KiB", at.display()));
    fill(&at.join("text"), 900 << 10).expect("a rewrite fits above the limit");
    assert_eq!(
        fs::read(there.join("d/text")).expect("is read").len(),
        900 << 10
    );
    assert!(fill(&at.join("text"), MIB).is_err_and(|e| is_over(&e)));
    cluster.end();
}

#[test]
fn a_removal_makes_room_for_the_next_call() {
    type Call = fn(&Path) -> io::Result<()>;
    let cluster = cluster(1);
    let root = cluster.path().join("d");
    fs::create_dir(&root).expect("a directory");
    quota(&format!("set {} --bytes 4MiB --inodes 3", root.display()));
    let (kept, new) = (root.join("kept"), root.join("new"));
    File::create(&kept).expect("creates");
    let calls: [(Call, Call); 3] = [
        (|at| fill(at, 4 * MIB), |at| fs::remove_file(at)),
        (|at| fs::create_dir(at), |at| fs::remove_dir(at)),
        (|at| symlink("kept", at), |at| fs::remove_file(at)),
    ];
    for (make, remove) in calls.iter().cycle().take(30) {
        make(&new).expect("fits after the last removal");
        let error = File::create(root.join("more")).expect_err("there is no inode left");
        assert!(is_over(&error), "{error}");
        remove(&new).expect("removes");
    }
    for round in 0..10 {
        fs::remove_file(&kept).expect("removes");
        let open = File::create(&kept).expect("creates");
        open.sync_all().expect("syncs");
        fill(&new, 4 * MIB).expect("fits");
        fs::remove_file(&new).expect("removes");
        match round % 2 {
            0 => open.write_all_at(&vec![1; 1 << 20], 0).expect("fits"),
            _ => kernel::fallocate(&open, 0, 0, MIB).expect("fits"),
        }
    }
}
