//! Tests reads from the block files that a minion lends to a mount on its machine.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern, wait,
};
use std::{
    fs::{self, File},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::PathBuf,
    time::Duration,
};

const PAGES: u64 = 8192;
const PATIENCE: Duration = Duration::from_secs(30);

/// The block files that a process has open.
fn borrowed(pid: u32) -> Vec<PathBuf> {
    let open = fs::read_dir(format!("/proc/{pid}/fd")).expect("it runs");
    let targets = open.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
    let is_block = |path: &PathBuf| path.parent().is_some_and(|above| above.ends_with("blocks"));
    targets.filter(is_block).collect()
}

#[test]
fn a_borrowed_replica_is_verified_and_returned() {
    let mut cluster = Cluster::of(Shape {
        mount: vec!["--cache-bytes=0".to_owned(), "--host=host-1".to_owned()],
        ..Shape::default()
    });
    cluster.announce(logs::DAMAGE);
    let pid = cluster.mounts[0].daemon().pid();
    let path = cluster.path().join("file");
    let page = |number: u64| pattern::mix(number).to_le_bytes().repeat(512);
    fs::write(&path, (0..PAGES).flat_map(page).collect::<Vec<_>>()).unwrap();
    let mut direct = File::options();
    let file = direct
        .read(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path)
        .unwrap();
    let mut number = 0;
    let mut read_one = || {
        // The stride exceeds the tolerance of read-ahead.
        number = (number + 1031) % PAGES;
        let mut bytes = vec![0; 4096];
        file.read_exact_at(&mut bytes, number * 4096).unwrap();
        assert!(bytes == page(number), "page {number}");
    };
    let mut lent = Vec::new();
    wait::until(PATIENCE, "the mount borrows a block", || {
        read_one();
        lent = borrowed(pid);
        !lent.is_empty()
    });
    (0..200).for_each(|_| read_one());

    let replica = File::options().write(true).open(&lent[0]).unwrap();
    for at in (4096..replica.metadata().unwrap().len() - 65_536).step_by(8192) {
        replica.write_all_at(b"rot", at).unwrap();
    }
    (0..200).for_each(|_| read_one());
    drop(file);
    wait::until(PATIENCE, "the loans end", || borrowed(pid).is_empty());
    cluster.end();
}
