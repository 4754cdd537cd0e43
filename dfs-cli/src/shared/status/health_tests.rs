//! Tests the verdict of `dfs status`, on an example cluster that other tests share.

use dfs_host::report::{Health, health};
use dfs_proto::{
    id::{DiskId, FilesystemId, MinionId, SessionId},
    log::StandbyStatus,
    minion::{DiskState, Liveness},
    service::{Alarm, Fleet, MinionStatus, SessionStatus, Status},
    view::Space,
};

fn minion(number: u32, liveness: Liveness) -> MinionStatus {
    MinionStatus {
        minion: MinionId(number),
        host: format!("host{number}"),
        rack: String::new(),
        addresses: vec![format!("10.0.0.{number}:7500"), "unix:/run/x".to_owned()],
        liveness,
        confirmed: true,
        heartbeat_age_ms: 400,
        up_ms: 120_000,
        disks: vec![DiskState {
            disk: DiskId(u64::from(number)),
            path: "/data".to_owned(),
            bytes_total: 100 << 30,
            bytes_free: 60 << 30,
            bytes_used: 39 << 30,
            blocks: 640,
            failed: None,
        }],
        drains: false,
        scrub_late_ms: 0,
        replicas: 640,
        build: "0.1.0".to_owned(),
    }
}

/// A healthy cluster of three minions.
pub(crate) fn cluster() -> Status {
    Status {
        security: Default::default(),
        page: None,
        filesystem: FilesystemId(0xabc),
        build: "0.1.0".to_owned(),
        up_ms: 7_500_000,
        space: Space {
            bytes_total: 100 << 30,
            bytes_free: 60 << 30,
            bytes_spare: 60 << 30,
            inodes_used: 5312,
            inodes_free: 1 << 40,
            quota: None,
        },
        copies: 3,
        copies_min: 2,
        minions: (1..=3).map(|n| minion(n, Liveness::Alive)).collect(),
        sessions: vec![SessionStatus {
            session: SessionId(12),
            host: "desk".to_owned(),
            purpose: "mount of /home/ann/dfs".to_owned(),
            renewed_age_ms: 2100,
            open_inodes: 3,
            calls: [("events".to_owned(), 12), ("lookup".to_owned(), 7)].into(),
        }],
        blocks: 640,
        under_replicated: vec![0, 0, 0],
        repairs: Default::default(),
        damaged_replicas: 0,
        surveyed: true,
        log: (90, 90, 88),
        alarms: Vec::new(),
        standby_copies: vec![StandbyStatus {
            minion: MinionId(2),
            host: "host2".to_owned(),
            whole: true,
            behind: 4,
            behind_ms: 120,
            bytes: 3 << 20,
        }],
    }
}

fn says(change: impl Fn(&mut Status)) -> (Health, String) {
    let mut status = cluster();
    change(&mut status);
    health(&status, &Default::default())
}

#[test]
fn a_healthy_cluster_says_so() {
    assert_eq!(
        says(|_| {}),
        (
            Health::Well,
            "healthy: all 3 minions are alive, all 640 blocks have their copies.".to_owned()
        )
    );
    let (health, empty) = says(|s| s.blocks = 0);
    assert_eq!(health, Health::Well);
    assert!(empty.contains("no blocks yet"), "{empty}");
    assert!(
        says(|s| s.surveyed = false)
            .1
            .contains("still being counted")
    );
}

#[test]
fn the_worst_comes_first() {
    let (health, sentence) = says(|s| {
        s.minions[1].liveness = Liveness::Dead;
        s.under_replicated = vec![2, 30, 0];
    });
    assert_eq!(health, Health::Failing);
    assert_eq!(
        sentence,
        "failing: 2 blocks cannot be read: no good copy is in reach; 30 blocks with only one \
             good copy left; minion 2 on host2 is dead."
    );
}

#[test]
fn each_cause_of_degradation_is_named() {
    type Change = fn(&mut Status);
    let cases: [(Change, Health, &str); 7] = [
        (
            |s| s.minions[0].liveness = Liveness::Suspect,
            Health::Weakened,
            "minion 1 on host1 is suspect",
        ),
        (
            |s| s.minions[0].disks[0].failed = Some("EIO".into()),
            Health::Weakened,
            "1 disk out of service",
        ),
        (
            |s| s.damaged_replicas = 4,
            Health::Weakened,
            "4 replicas known to be damaged",
        ),
        (
            |s| s.minions.clear(),
            Health::Failing,
            "no minion has registered",
        ),
        (
            |s| s.minions.truncate(1),
            Health::Failing,
            "2 minions needed and 1 usable",
        ),
        (|s| s.space.bytes_free = 0, Health::Failing, "full"),
        (
            |s| {
                s.alarms.push(Alarm {
                    what: "The clock is off.".into(),
                    ..Alarm::default()
                })
            },
            Health::Weakened,
            "The clock is off.",
        ),
    ];
    for (change, expected, part) in cases {
        let (health, sentence) = says(change);
        assert_eq!(health, expected, "{sentence}");
        assert!(sentence.contains(part), "{sentence}");
    }
}

#[test]
fn unverified_state_is_not_healthy() {
    assert_eq!(says(|s| s.surveyed = false).0, Health::Weakened);
    assert_eq!(says(|s| s.minions[0].confirmed = false).0, Health::Weakened);
    let (health, _) = says(|s| {
        s.minions[0].confirmed = false;
        s.minions[1].drains = true;
    });
    assert_eq!(health, Health::Failing);
}

#[test]
fn writes_need_a_link_between_two_minions() {
    let mut fleet = Fleet::default();
    fleet
        .reach
        .from_peer
        .insert(MinionId(1), (MinionId(2), "refused".into()));
    assert_eq!(health(&cluster(), &fleet).0, Health::Failing);
    fleet.reach.any_chain = true;
    assert_eq!(
        health(&cluster(), &fleet).1,
        "weakened: minion 1 on host1 is unreachable from another minion."
    );
}
