//! Summarizes cluster health as a level and one sentence, with the worst problem first.

use super::reach::Reach;
use crate::text::count;
use dfs_proto::{
    minion::Liveness,
    service::{MinionStatus, Status},
};
use std::collections::BTreeMap;

/// The state of a minion that can still be the first of a write chain.
const PARTITIONED: &str = "unreachable from another minion";

/// The health level of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Health {
    /// No action is needed.
    Well,
    /// The cluster works but is degraded.
    Weakened,
    /// Some reads or writes are impossible now.
    Failing,
}

impl Health {
    /// Returns the level's name in text and JSON output.
    pub(crate) fn word(self) -> &'static str {
        match self {
            Health::Well => "healthy",
            Health::Weakened => "weakened",
            Health::Failing => "failing",
        }
    }
}

/// Returns the health level and its summary sentence.
pub(crate) fn health(status: &Status, reach: &Reach) -> (Health, String) {
    let mut found = Vec::new();
    let mut say = |health: Health, what: String| found.push((health, what));
    bytes(status, &mut say);
    minions(status, reach, &mut say);
    // Most alarms repeat the findings above, and all are printed separately anyway.
    if let (true, [first, rest @ ..]) = (found.is_empty(), status.alarms.as_slice()) {
        let what = first.what.trim_end_matches('.');
        let more = match rest.len() as u64 {
            0 => String::new(),
            more => format!(", and {}", count(more, "more alarm")),
        };
        found.push((Health::Weakened, format!("{what}{more}")));
    }
    if status.blocks > 0 && !status.surveyed {
        let what = "the copies of the blocks are still being counted";
        found.push((Health::Weakened, what.to_owned()));
    }
    let worst = found.iter().map(|(health, _)| *health).max();
    found.sort_by_key(|(health, _)| std::cmp::Reverse(*health));
    let reasons: Vec<String> = found.into_iter().map(|(_, what)| what).collect();
    let health = worst.unwrap_or(Health::Well);
    let rest = match reasons.is_empty() {
        true => well(status),
        false => reasons.join("; "),
    };
    (health, format!("{}: {rest}.", health.word()))
}

fn well(status: &Status) -> String {
    let minions = match status.minions.len() {
        1 => "the minion is alive".to_owned(),
        2 => "both minions are alive".to_owned(),
        many => format!("all {many} minions are alive"),
    };
    let blocks = match status.blocks {
        0 => "there are no blocks yet".to_owned(),
        1 => "the one block has its copies".to_owned(),
        many => format!("all {} have their copies", count(many, "block")),
    };
    format!("{minions}, {blocks}")
}

fn bytes(status: &Status, say: &mut dyn FnMut(Health, String)) {
    for (left, blocks) in status.under_replicated.iter().enumerate() {
        match (left, *blocks) {
            (_, 0) => {}
            (0, lost) => say(
                Health::Failing,
                format!(
                    "{} cannot be read: no good copy is in reach",
                    count(lost, "block")
                ),
            ),
            (1, few) => say(
                Health::Weakened,
                format!("{} with only one good copy left", count(few, "block")),
            ),
            (left, few) => say(
                Health::Weakened,
                format!("{} with only {left} good copies", count(few, "block")),
            ),
        }
    }
    if status.damaged_replicas > 0 {
        let damaged = count(status.damaged_replicas, "replica");
        say(Health::Weakened, format!("{damaged} known to be damaged"));
    }
    if status.space.bytes_total > 0 && status.space.bytes_free == 0 {
        say(Health::Failing, "the disks are full".to_owned());
    }
}

/// The state of a minion, unless it is healthy.
fn trouble(minion: &MinionStatus, reach: &Reach) -> Option<&'static str> {
    match minion.liveness {
        Liveness::Dead => Some("dead"),
        Liveness::Suspect => Some("suspect"),
        Liveness::Alive if !minion.confirmed => Some("not yet connected to this master"),
        Liveness::Alive if reach.from_here.contains_key(&minion.minion) => {
            Some("unreachable from this machine")
        }
        Liveness::Alive if reach.from_peer.contains_key(&minion.minion) => Some(PARTITIONED),
        Liveness::Alive => None,
    }
}

fn minions(status: &Status, reach: &Reach, say: &mut dyn FnMut(Health, String)) {
    let all = status.minions.len();
    if all == 0 {
        let what = "no minion has registered, so there is no space for files";
        return say(Health::Failing, what.to_owned());
    }
    let usable = status
        .minions
        .iter()
        .filter(|m| !m.drains && matches!(trouble(m, reach), None | Some(PARTITIONED)));
    let usable = usable.count();
    if usable < status.copies_min as usize {
        let needed = count(u64::from(status.copies_min), "minion");
        say(
            Health::Failing,
            format!("nothing can be written: {needed} needed and {usable} usable"),
        );
    } else if status.copies_min > 1 && !reach.from_peer.is_empty() && !reach.any_chain {
        let what = "nothing can be written: no minion reaches another";
        say(Health::Failing, what.to_owned());
    }
    let mut troubled: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for minion in &status.minions {
        if let Some(word) = trouble(minion, reach) {
            troubled
                .entry(word)
                .or_default()
                .push(minion.minion.to_string());
        }
    }
    for (word, ids) in troubled {
        match ids.as_slice() {
            [] => {}
            [one] => say(Health::Weakened, format!("minion {one} of {all} is {word}")),
            many => say(
                Health::Weakened,
                format!("minions {} of {all} are {word}", many.join(", ")),
            ),
        }
    }
    let disks = status.minions.iter().flat_map(|m| &m.disks);
    let failed = disks.filter(|disk| disk.failed.is_some()).count() as u64;
    if failed > 0 {
        say(
            Health::Weakened,
            format!("{} out of service", count(failed, "disk")),
        );
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use dfs_proto::{
        id::{DiskId, FilesystemId, MinionId, SessionId},
        log::StandbyStatus,
        minion::DiskState,
        service::{Alarm, SessionStatus},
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
             good copy left; minion 2 of 3 is dead."
        );
    }

    #[test]
    fn each_cause_of_degradation_is_named() {
        type Change = fn(&mut Status);
        let cases: [(Change, Health, &str); 7] = [
            (
                |s| s.minions[0].liveness = Liveness::Suspect,
                Health::Weakened,
                "minion 1 of 3 is suspect",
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
                        remedy: String::new(),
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
        let mut reach = Reach::default();
        reach
            .from_peer
            .insert(MinionId(1), (MinionId(2), "refused".into()));
        assert_eq!(health(&cluster(), &reach).0, Health::Failing);
        reach.any_chain = true;
        assert_eq!(
            health(&cluster(), &reach).1,
            "weakened: minion 1 of 3 is unreachable from another minion."
        );
    }
}
