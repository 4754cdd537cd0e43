//! Tests that a master rebuilt from an old source replaces no newer standby copy.

use super::{CATCH_UP, address, recover, refused, restore, wait_standbys};
use dfs_tests::{
    cluster::{Cluster, Shape},
    pattern, shell, wait,
};
use std::{fs, path::PathBuf};

/// The warnings of daemons that lose their master, and of a master that finds newer copies.
const EXPECTED: [&str; 7] = [
    "connection refused",
    "connection closed",
    "order failed",
    "no master",
    "a standby copy is ahead",
    "lacks synced entries",
    "that the recovery omitted",
];

/// A cluster whose master and mount are gone, and whose standby copies have `later` more files
/// than the backup.
struct Lost {
    cluster: Cluster,
    backup: PathBuf,
    standbys: Vec<usize>,
    later: u64,
}

impl Lost {
    fn after(later: u64) -> Lost {
        let mut cluster = Cluster::of(Shape {
            minions: 4,
            copies: 2,
            ..Shape::default()
        });
        cluster.announce(&EXPECTED);
        let backup = cluster.folder().join("backup");
        shell::ok(&cluster.dfs(&format!("backup {backup:?}")));
        for number in 0..later {
            let path = cluster.path().join(format!("later-{number}"));
            pattern::write(&path, number, 10_000).expect("is written");
        }
        cluster.mounts[0].leave();
        let standbys = wait_standbys(&cluster);
        cluster.master.kill();
        fs::remove_dir_all(cluster.master_data()).expect("removes");
        Lost {
            cluster,
            backup,
            standbys,
            later,
        }
    }

    fn restore(&self) -> String {
        let restored = restore(&self.backup, "", &self.cluster.master_data());
        restored.assert_success();
        restored.output
    }

    /// Starts a restored master that cannot see the standby minions.
    fn start_unaware(&mut self) {
        self.cluster.announce(&["minion is dead"]);
        for one in &self.standbys {
            self.cluster.minions[*one].kill();
        }
        assert!(self.restore().contains("Start dfs-master"));
        self.cluster.start_master();
    }

    fn recover_all_files(mut self, options: &str) {
        let cluster = &mut self.cluster;
        let data = cluster.master_data();
        fs::remove_dir_all(&data).expect("removes");
        let recovered = recover(cluster, &self.standbys, options, &data);
        recovered.assert_success();
        cluster.start_master();
        cluster.wait_alive();
        cluster.mounts[0].start();
        for number in 0..self.later {
            let path = cluster.path().join(format!("later-{number}"));
            pattern::verify(&path, number, 10_000).expect("is intact");
        }
        wait_standbys(cluster);
        self.cluster.end();
    }
}

#[test]
fn a_restore_names_a_newer_standby_copy_and_its_master_does_not_start() {
    let mut lost = Lost::after(3);
    let said = lost.restore();
    let names = |one: &usize| said.contains(&format!("--from {}", address(&lost.cluster, *one)));
    assert!(lost.standbys.iter().any(names), "{said}");
    lost.cluster.master.start();
    assert_eq!(lost.cluster.master.wait_end(CATCH_UP), Some(1), "it stops");
    lost.recover_all_files("");
}

/// The restored master has made copies of its own, with a later epoch than the newer copies.
#[test]
fn a_restored_master_stops_when_a_newer_standby_copy_returns() {
    let mut lost = Lost::after(100);
    lost.start_unaware();
    wait_standbys(&lost.cluster);
    for one in &lost.standbys {
        lost.cluster.start_minion(*one);
    }
    assert_eq!(lost.cluster.master.wait_end(CATCH_UP), Some(1), "it stops");
    let elsewhere = lost.cluster.folder().join("elsewhere");
    let of_all = recover(&lost.cluster, &[0, 1, 2, 3], "", &elsewhere);
    refused(&of_all, "name only one of them");
    lost.recover_all_files("");
}

#[test]
fn a_master_that_has_outgrown_a_newer_copy_preserves_it_and_raises_an_alarm() {
    let mut lost = Lost::after(1);
    lost.start_unaware();
    let cluster = &mut lost.cluster;
    cluster.mounts[0].start();
    for number in 0..100 {
        let path = cluster.path().join(format!("restored-{number}"));
        pattern::write(&path, number, 10).expect("is written");
    }
    cluster.mounts[0].leave();
    wait_standbys(cluster);
    for one in &lost.standbys {
        cluster.start_minion(*one);
    }
    wait::until(CATCH_UP, "an alarm for each copy", || {
        let alarms = cluster.status().alarms.into_iter();
        let of_copies =
            alarms.filter(|alarm| alarm.what.contains("changes that this master lacks"));
        of_copies.count() == 2
    });
    cluster.master.kill();
    // The copies of the restored master are now the longer ones.
    lost.recover_all_files("--discard-newer");
}
