//! Tests that scrubbing finds bit rot in unread data and that other replicas repair it.

use super::REPAIRED;
use crate::rot::flip;
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern, shell, wait,
};
use std::fs;

const FILE: u64 = 40 << 20;

#[test]
fn the_scrub_finds_unread_rot_and_triggers_repair() {
    let mut cluster = Cluster::of(Shape {
        minion: vec!["--scrub-period=2s".into()],
        ..Shape::default()
    });
    cluster.announce(&[logs::MINION_DOWN, logs::DAMAGE].concat());
    let path = cluster.path().join("file");
    pattern::write(&path, 3, FILE).expect("is written");
    // Open blocks are not scrubbed.
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    // A busy machine can make the write itself cause a repair.
    wait::until(REPAIRED, "all copies", || {
        cluster.status().under_replicated.iter().all(|n| *n == 0)
    });
    let earlier = cluster.status().repairs.copies;
    let flipped = flip(&cluster.minion_data(0), 1 << 20);
    assert!(flipped > 30, "{flipped} bits flipped");
    let mut last = None;
    let repaired = wait::poll(REPAIRED, || {
        let status = cluster.status();
        let whole = status.damaged_replicas == 0 && status.under_replicated.iter().all(|n| *n == 0);
        let repaired = whole && status.repairs.copies > earlier;
        last = Some(status);
        repaired.then_some(())
    });
    repaired.unwrap_or_else(|| panic!("not repaired within {REPAIRED:?}: {last:#?}"));
    // The repaired minion alone must serve the whole file.
    cluster.minions[1].kill();
    cluster.minions[2].kill();
    cluster.mounts[0].start();

    pattern::verify(&path, 3, FILE).expect("every byte is right");
    cluster.end();
}

/// Rot is found while no good replica is available, and then all daemons restart. The damage must
/// be known without another read, and be repaired when the good replica returns.
#[test]
fn detected_rot_is_remembered_across_restarts() {
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        ..Shape::default()
    });
    cluster.announce(&[logs::MASTER_DOWN, logs::MINION_DOWN, logs::DAMAGE].concat());
    let path = cluster.path().join("file");
    pattern::write(&path, 3, FILE).expect("is written");
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.minions[1].kill();
    flip(&cluster.minion_data(0), 1 << 20);
    let checked = shell::start(&cluster.dfs("check --hurry")).end(REPAIRED);
    checked.assert_failure();
    let known = |cluster: &Cluster| cluster.status().damaged_replicas == 1;
    wait::until(REPAIRED, "the master to know of it", || known(&cluster));
    let remembered = cluster.minion_data(0).join("scrubbed");
    let is_block = |line: &str| u64::from_str_radix(line, 16).is_ok();
    wait::until(REPAIRED, "the disk to remember it", || {
        fs::read_to_string(&remembered).is_ok_and(|text| text.lines().skip(1).any(is_block))
    });

    cluster.minions[0].kill();
    cluster.restart_master();
    cluster.start_minion(0);
    wait::until(REPAIRED, "it to be known again", || known(&cluster));
    cluster.start_minion(1);
    wait::until(REPAIRED, "the damaged copies to be repaired", || {
        let status = cluster.status();
        status.damaged_replicas == 0 && status.under_replicated.iter().all(|n| *n == 0)
    });
    cluster.minions[1].kill();
    cluster.mounts[0].start();
    pattern::verify(&path, 3, FILE).expect("every byte is right");
    cluster.end();
}
