//! Tests the loss of an acknowledged log tail that no standby minion had copied.
//!
//! Mounts that saw the tail start new sessions. Its ids are not reused, and its blocks are dropped
//! only after a grace period.

use super::{CATCH_UP, announce_recovery, fill, recover, through, verify, wait_standbys};
use dfs_proto::{log::StandbyStatus, minion::Liveness, service::Status};
use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern, wait,
};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs::{self, File},
    io::Write,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

/// The grace period for unknown blocks.
const SPARED: Duration = Duration::from_secs(25);

/// The files of all replicas, each with the index of its minion.
type Replicas = BTreeSet<(usize, OsString)>;

fn replicas(cluster: &Cluster) -> Replicas {
    let of = |minion: usize| {
        let folder = cluster.minion_data(minion).join("blocks");
        let names = fs::read_dir(folder).expect("a folder").flatten();
        names.map(move |entry| (minion, entry.file_name()))
    };
    (0..cluster.minions.len()).flat_map(of).collect()
}

fn works(folder: &Path, name: &str) -> bool {
    let file = || {
        let mut file = File::create(folder.join(name))?;
        file.write_all(b"new")?;
        file.sync_all()?;
        file.metadata()
    };
    file().is_ok()
}

/// Asserts that unknown blocks get a note, survive the grace period, and are then dropped.
fn assert_unknown_blocks_expire(cluster: &Cluster, unknown: &Replicas) {
    wait::until(SPARED + CATCH_UP, "unknown blocks to be dropped", || {
        let now = replicas(cluster);
        if is_sparing(cluster) {
            assert!(unknown.is_subset(&now), "{unknown:?} in {now:?}");
            return false;
        }
        unknown.is_disjoint(&now)
    });
}

fn is_sparing(cluster: &Cluster) -> bool {
    dfs_tests::shell::ok(&cluster.dfs("status")).contains("NOTE   The minions spare")
}

#[test]
fn an_fsync_returns_only_with_a_standby_copy_or_an_alarm() {
    let mut cluster = Cluster::of(Shape {
        copies: 2,
        ..Shape::default()
    });
    cluster.announce(logs::MINION_DOWN);
    let is_alarmed = |status: &Status| {
        status
            .alarms
            .iter()
            .any(|one| one.what.starts_with("No minion has a current copy"))
    };
    // The rule holds from the start, before a new cluster has its first copy.
    for number in 0..20 {
        let applied = cluster.status().log.1;
        assert!(works(cluster.path(), &number.to_string()));
        let status = cluster.status();
        let has_more = |one: &StandbyStatus| one.whole && status.log.2 - one.behind > applied;
        assert!(
            status.standby_copies.iter().any(has_more) || is_alarmed(&status),
            "{status:?}"
        );
    }
    let standbys = wait_standbys(&cluster);
    standbys
        .iter()
        .for_each(|one| cluster.minions[*one].freeze());
    assert!(works(cluster.path(), "alone"));
    assert!(is_alarmed(&cluster.status()));
    standbys.iter().for_each(|one| cluster.minions[*one].thaw());
    wait::until(CATCH_UP, "the alarm to end", || {
        !is_alarmed(&cluster.status())
    });
    cluster.end();
}

mod waiting {
    use super::*;

    #[test]
    fn losing_an_unreplicated_log_tail_does_no_harm() {
        let mut cluster = Cluster::of(Shape {
            minions: 4,
            copies: 2,
            master: vec![format!("--spare-unknown-for={}s", SPARED.as_secs())],
            ..Shape::default()
        });
        announce_recovery(&mut cluster);
        cluster.announce(logs::MINION_DOWN);
        let files = fill(cluster.path(), "before");
        let mut open = File::create(cluster.path().join("open")).expect("made");
        open.write_all(&[1; 100_000]).expect("written");
        open.sync_all().expect("synced");
        let standbys = wait_standbys(&cluster);
        standbys
            .iter()
            .for_each(|one| cluster.minions[*one].freeze());
        wait::until(CATCH_UP, "the standby minions to be suspect", || {
            let status = cluster.status();
            let alive = status
                .minions
                .iter()
                .filter(|m| m.liveness == Liveness::Alive);
            alive.count() == 2
        });
        // No standby minion follows the log now, and new blocks go to the other minions.
        let big = cluster.path().join("tail-big");
        pattern::write(&big, 7, 3 << 20).expect("is written");
        fs::write(cluster.path().join("tail-small"), b"small").expect("is written");
        let gone = File::options().append(true).open(&big).expect("opens");
        let lost = fs::metadata(&big).expect("there").ino();
        // The first mount may have written to known blocks, which are not spared. A new mount has none.
        let earlier = replicas(&cluster);
        cluster.add_mount();
        let in_a_block = cluster.mounts[1].path().join("tail-block");
        pattern::write(&in_a_block, 8, 100_000).expect("is written");
        let mut unknown = replicas(&cluster);
        unknown.retain(|(_, name)| earlier.iter().all(|(_, known)| known != name));
        assert!(!unknown.is_empty());
        cluster.master.kill();
        standbys.iter().for_each(|one| cluster.minions[*one].thaw());
        fs::remove_dir_all(cluster.master_data()).expect("removes");
        let recovered = recover(&cluster, &standbys, "", &cluster.master_data());
        recovered.assert_success();
        cluster.start_master();
        cluster.wait_alive();
        // The grace period runs from the recovery, and the next steps may outlast it.
        wait::until(CATCH_UP, "the note", || is_sparing(&cluster));

        let folder = cluster.path().to_path_buf();
        wait::until(CATCH_UP, "the mount to work again", || {
            works(&folder, "new")
        });
        // The kernel's cache expires with the lease of the ended session.
        wait::until(CATCH_UP, "lost names to leave the cache", || {
            !big.exists() && !folder.join("tail-small").exists()
        });
        let new = fs::metadata(folder.join("new")).expect("there").ino();
        assert!(new > lost + (4096 << 40), "{new} and {lost}");
        // Handles of surviving files continue to work in the new session.
        let on = |mut file: File| file.write_all(&[2; 10]).and_then(|()| file.sync_all());
        on(open).expect("it is there");
        let whole = fs::read(folder.join("open")).expect("reads");
        assert!(whole == [vec![1; 100_000], vec![2; 10]].concat());
        let said = on(gone).expect_err("it is lost");
        println!("a handle of a lost file: {said}");
        verify(&files);
        cluster.add_mount();
        verify(&through(&cluster, 2, &files));
        assert_unknown_blocks_expire(&cluster, &unknown);
        verify(&files);
        cluster.end();
    }
}
