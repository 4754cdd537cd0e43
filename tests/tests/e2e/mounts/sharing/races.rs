//! Calls by path and reads beside the changes of other mounts.

use super::script;
use dfs_tests::{cluster::Cluster, kernel};
use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink},
    path::Path,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
    thread,
};

/// Runs `step` 15 times in each of nine threads on three mounts.
fn race(step: impl Fn(&Path, usize) + Sync) {
    let cluster = Cluster::with_mounts(3);
    let (mounts, step) = (cluster.paths::<3>(), &step);
    thread::scope(|scope| {
        for (rank, mount) in mounts.iter().cycle().take(9).enumerate() {
            scope.spawn(move || (0..15).for_each(|_| step(mount, rank)));
        }
    });
    cluster.end();
}

fn unless<T>(result: io::Result<T>, allowed: &[i32]) {
    if let Err(error) = result {
        assert!(
            allowed.contains(&error.raw_os_error().expect("is there")),
            "{error}"
        );
    }
}

#[test]
fn a_path_that_all_mounts_replace_always_opens() {
    race(|mount, rank| {
        let [own, entry, link] = [&*rank.to_string(), "entry", "link"].map(|name| mount.join(name));
        fs::write(&own, "whole").unwrap();
        fs::rename(&own, &entry).unwrap();
        fs::set_permissions(&entry, Permissions::from_mode(0o664)).unwrap();
        symlink("entry", &own).unwrap();
        fs::rename(&own, &link).unwrap();
        assert_eq!(fs::read(link).unwrap(), b"whole");
    });
}

#[test]
fn a_create_succeeds_while_all_mounts_create_and_remove_its_name() {
    race(|mount, _| {
        File::create(mount.join("marker")).unwrap();
        unless(fs::remove_file(mount.join("marker")), &[libc::ENOENT]);
    });
}

#[test]
fn a_working_directory_that_another_mount_has_removed_is_absent() {
    let cluster = Cluster::with_mounts(2);
    let said = script(
        &cluster,
        "mkdir $a/gone; cd $b/gone; rmdir $a/gone; for call in touch mkdir cat; do $call x 2>&1 || :; done",
    );
    assert_eq!(said.matches("No such file").count(), 3, "{said}");
    cluster.end();
}

#[test]
fn an_announced_record_is_readable_on_every_mount() {
    const RECORD: [u8; 3000] = [7; 3000];
    let cluster = Cluster::with_mounts(3);
    let ([a, b, c], count) = (
        cluster.paths().map(|mount| mount.join("log")),
        &AtomicU64::new(1),
    );
    let mut log = File::create(a).unwrap();
    log.write_all(&RECORD).unwrap();
    thread::scope(|scope| {
        for file in [&b, &b, &b, &c].map(|path| File::open(path).unwrap()) {
            scope.spawn(move || {
                while let last @ ..120 = count.load(SeqCst) {
                    let mut found = [0; RECORD.len()];
                    let length = file.read_at(&mut found, (last - 1) * 3000).unwrap();
                    assert!(
                        found == RECORD,
                        "record {last} has {length} bytes, or zeros"
                    );
                    thread::yield_now();
                }
            });
        }
        for next in 2..=120 {
            log.write_all(&RECORD).unwrap();
            count.store(next, SeqCst);
            // This ends the write lease, so that each record needs a recall.
            fs::metadata(&c).unwrap();
        }
    });
    drop(log);
    cluster.end();
}

#[test]
fn sendfile_reaches_the_size_that_stat_has_shown() {
    let cluster = Cluster::with_mounts(2);
    let text = r#"head -c 5000 /dev/zero > $a/log; python3 - $a/log $b/log <<'END'
import os, sys
writer, reader = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND), os.open(sys.argv[2], os.O_RDONLY)
sink = os.memfd_create("sink")
for _ in range(60):
    if os.fork() == 0:
        os._exit(sum(os.write(writer, b"x") for _ in range(50)))
    for _ in range(3):
        size = os.fstat(reader).st_size
        assert os.sendfile(sink, reader, size - 1, 1) == 1, size
    os.wait()
END"#;
    script(&cluster, text);
    cluster.end();
}

#[test]
fn a_rename_can_leave_a_whiteout() {
    let cluster = Cluster::with_mounts(2);
    script(
        &cluster,
        "mkdir $a/new; echo 1 > $a/new/from; echo 2 > $a/new/to",
    );
    let mounts = cluster
        .paths::<2>()
        .map(|mount| ["new/from", "new/to"].map(|name| mount.join(name)));
    let rename =
        |more| kernel::rename_flags(&mounts[0][0], &mounts[0][1], libc::RENAME_WHITEOUT | more);
    assert_eq!(
        rename(libc::RENAME_NOREPLACE).unwrap_err().raw_os_error(),
        Some(libc::EEXIST)
    );
    rename(0).unwrap();
    for [from, to] in mounts {
        let left = fs::metadata(&from).unwrap();
        assert!(left.file_type().is_char_device() && left.rdev() == 0);
        assert_eq!(fs::read(to).unwrap(), b"1\n");
        assert_eq!(fs::read_dir(from.with_file_name("")).unwrap().count(), 2);
    }
    cluster.end();
}
