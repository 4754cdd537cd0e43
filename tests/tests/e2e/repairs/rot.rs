//! What rots on a disk and is read by nobody is found, and made anew from the other copies.

use super::HEALED;
use crate::rot::flip;
use dfs_tests::{
    cluster::{Cluster, Shape},
    pattern,
    process::binary,
    shell, wait,
};
use std::fs;

const FILE: u64 = 40 << 20;

#[test]
fn what_rots_unread_is_found_and_made_anew() {
    let mut cluster = Cluster::of(Shape {
        minion: vec!["--scrub-period=2s".into()],
        ..Shape::default()
    });
    cluster.announce(&[""]);
    let path = cluster.path().join("file");
    pattern::write(&path, 3, FILE).expect("is written");
    // A block that is written to is not scrubbed.
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    let flipped = flip(&cluster.minion_data(0), 1 << 20);
    assert!(flipped > 30, "{flipped} bits flipped");
    let mut last = None;
    let healed = wait::poll(HEALED, || {
        let status = cluster.status();
        let whole = status.damaged_replicas == 0 && status.under_replicated.iter().all(|n| *n == 0);
        let healed = whole && status.repairs.copies > 0;
        last = Some(status);
        healed.then_some(())
    });
    healed.unwrap_or_else(|| panic!("not healed within {HEALED:?}: {last:#?}"));
    // All of it is there where it had rotted.
    cluster.minions[1].kill();
    cluster.minions[2].kill();
    cluster.mounts[0].start();
    shell::drop_caches();
    pattern::verify(&path, 3, FILE).expect("every byte is right");
    cluster.end();
}

/// Found while there is no good copy to mend it with, and then everything ends at once: nobody has to read it
/// again before it is known, and it is mended when the other copy is back.
#[test]
fn rot_that_was_found_is_still_known_when_everything_begins_anew() {
    let mut cluster = Cluster::of(Shape {
        minions: 2,
        copies: 2,
        ..Shape::default()
    });
    cluster.announce(&[""]);
    let path = cluster.path().join("file");
    pattern::write(&path, 3, FILE).expect("is written");
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.minions[1].kill();
    flip(&cluster.minion_data(0), 1 << 20);
    let check = format!("{} check --hurry", binary("dfs").display());
    let checked = shell::start(&format!("{check} --master {}", cluster.address())).end(HEALED);
    assert!(!checked.status.success(), "{}", checked.output);
    let known = |cluster: &Cluster| cluster.status().damaged_replicas == 1;
    wait::until(HEALED, "the master to know of it", || known(&cluster));
    let remembered = cluster.minion_data(0).join("scrubbed");
    wait::until(HEALED, "the disk to remember it", || {
        fs::read_to_string(&remembered).is_ok_and(|text| text.lines().count() == 2)
    });

    cluster.minions[0].kill();
    cluster.restart_master();
    cluster.start_minion(0);
    wait::until(HEALED, "it to be known again", || known(&cluster));
    cluster.start_minion(1);
    wait::until(HEALED, "the damaged copies to be made anew", || {
        let status = cluster.status();
        status.damaged_replicas == 0 && status.under_replicated.iter().all(|n| *n == 0)
    });
    cluster.minions[1].kill();
    cluster.mounts[0].start();
    pattern::verify(&path, 3, FILE).expect("every byte is right");
    cluster.end();
}
