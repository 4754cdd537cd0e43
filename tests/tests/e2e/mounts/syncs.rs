//! Tests that `sync -f` makes the changes of a mount with write-behind safe.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, shell,
};
use std::{fs, io::Write};

/// Kills a mount right after `sync -f` of one of its paths.
fn changes_survive(synced: &str) {
    let shape = Shape::default().with_short_terms();
    let mut cluster = Cluster::of(Shape { mounts: 2, ..shape });
    cluster.announce(&[logs::MOUNT_DOWN, logs::SESSION_LOST].concat());
    let [here, there] = cluster.paths();
    shell::ok(&format!(
        "cd {here:?}; mkdir job; for n in {{1..20}}; do seq 9000 > job/$n; done"
    ));
    // The mount would buffer this write for a second.
    let mut open = fs::File::create(here.join("open")).expect("succeeds");
    open.write_all(&[7; 9000]).expect("succeeds");
    shell::ok(&format!("sync -f {:?}", here.join(synced)));
    cluster.mounts[0].kill();
    assert!(fs::read(there.join("open")).expect("succeeds") == [7; 9000]);
    shell::ok(&format!(
        "cd {there:?}; for n in {{1..20}}; do seq 9000 | cmp - job/$n; done"
    ));
    drop(open);
    cluster.mounts[0].restart();
    cluster.end();
}

#[test]
fn sync_f_of_a_directory_makes_all_changes_safe() {
    changes_survive(".");
}

#[test]
fn sync_f_of_a_file_makes_all_changes_safe() {
    changes_survive("job/1");
}
