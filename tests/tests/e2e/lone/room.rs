//! Minions that have no room for the master's log.

use super::{KEPT, recover, wait_kept};
use dfs_tests::{
    cluster::{Cluster, Shape, is_root},
    wait,
};
use std::fs;

/// The master goes on without a copy, and says so; when there is room again there is one, with all of it.
#[test]
fn keepers_without_room_hold_nobody_up_and_catch_up() {
    if !is_root() {
        return;
    }
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        minion_disk: Some(128),
        ..Shape::default()
    });
    cluster.announce(&[""]);
    wait_kept(&cluster);
    let full: Vec<_> = cluster
        .disks()
        .iter()
        .map(|disk| disk.fill(1 << 20))
        .collect();
    let folder = cluster.path().join("folder");
    fs::create_dir(&folder).expect("is made");
    let write = |number: usize| {
        // Small enough to be with the master.
        let path = folder.join(format!("{number}"));
        fs::write(path, vec![b'x'; 4000]).expect("is taken");
    };
    (0..1000).for_each(write);
    wait::until(KEPT, "people to be told", || {
        let standby_copies = cluster.status().standby_copies;
        standby_copies
            .iter()
            .all(|one| !one.whole || one.behind > 0)
    });
    for ballast in full {
        fs::remove_file(ballast).expect("is there");
    }
    let standbys = wait_kept(&cluster);
    let (data, lost) = (cluster.master_data(), cluster.folder().join("lost"));
    cluster.master.kill();
    fs::rename(&data, &lost).expect("renames");
    let recovered = recover(&cluster, &standbys, "", &data);
    assert!(recovered.status.success(), "{}", recovered.output);
    cluster.start_master();
    cluster.mounts[0].restart();
    assert_eq!(fs::read_dir(&folder).expect("is read").count(), 1000);
    cluster.end();
}
