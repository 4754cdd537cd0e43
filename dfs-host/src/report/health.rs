//! Summarizes cluster health as a level and one sentence, with the worst problem first.

use super::{
    problem::kind,
    text::{count, span},
};
use dfs_proto::{
    extent::BLOCK_BYTES_MAX,
    minion::{DiskState, Liveness},
    service::{Fleet, MinionStatus, Presence, Reach, Status},
};
use std::collections::BTreeMap;

/// The state of a minion that can still be the first of a write chain.
const PARTITIONED: &str = "unreachable from another minion";

/// The health level of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Health {
    /// No action is needed.
    Well,
    /// The cluster works but is degraded.
    Weakened,
    /// A present file cannot be read or written now.
    Failing,
}

impl Health {
    /// Returns the level's name in text and JSON output.
    pub fn word(self) -> &'static str {
        match self {
            Health::Well => "healthy",
            Health::Weakened => "weakened",
            Health::Failing => "failing",
        }
    }
}

/// Returns the health level and its summary sentence.
pub fn health(status: &Status, fleet: &Fleet) -> (Health, String) {
    let mut found = Vec::new();
    let mut say = |health: Health, what: String| found.push((health, what));
    for one in fleet
        .machines
        .iter()
        .filter(|one| one.presence != Presence::Up)
    {
        if let Some(left) = one.away_ms {
            say(
                Health::Weakened,
                format!("{} is away for at most {}", one.name, span(left)),
            );
        }
    }
    for clause in status.alarms.iter().flat_map(|one| &one.label.clause) {
        say(Health::Weakened, clause.clone());
    }
    bytes(status, &mut say);
    minions(status, fleet, &mut say);
    if let Some(alarm) = status.alarms.iter().find(|one| one.label.is_failure)
        && found.iter().all(|(health, _)| *health != Health::Failing)
    {
        found.push((Health::Failing, alarm.what.trim_end_matches('.').to_owned()));
    }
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
    if let Some(alarm) = (status.alarms.iter()).find(|one| one.label.kind == kind::READ_ONLY) {
        say(
            Health::Failing,
            alarm.what.trim_end_matches('.').to_lowercase(),
        );
    } else if status.space.bytes_total > 0 && status.space.bytes_free == 0 {
        say(Health::Failing, "the disks are full".to_owned());
    }
}

/// The state of a minion, unless it is healthy.
fn trouble(minion: &MinionStatus, reach: &Reach) -> Option<&'static str> {
    match minion.liveness {
        Liveness::Dead => Some("dead"),
        Liveness::Suspect => Some("suspect"),
        Liveness::Alive if !minion.confirmed => Some("not yet connected to this master"),
        Liveness::Alive if reach.from_here.contains_key(&minion.minion) => Some("unreachable"),
        Liveness::Alive if reach.from_peer.contains_key(&minion.minion) => Some(PARTITIONED),
        Liveness::Alive => None,
    }
}

fn minions(status: &Status, fleet: &Fleet, say: &mut dyn FnMut(Health, String)) {
    let reach = &fleet.reach;
    if status.minions.is_empty() {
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
    for minion in status
        .minions
        .iter()
        .filter(|one| !fleet.is_away(&one.host))
    {
        if let Some(word) = trouble(minion, reach) {
            troubled
                .entry(word)
                .or_default()
                .push(format!("{} on {}", minion.minion, minion.host));
        }
    }
    for (word, ids) in troubled {
        match ids.as_slice() {
            [] => {}
            [one] => say(Health::Weakened, format!("minion {one} is {word}")),
            many => say(
                Health::Weakened,
                format!("minions {} are {word}", many.join(", ")),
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

/// Whether a draining minion has no replicas left.
pub fn is_drained(minion: &MinionStatus, status: &Status) -> bool {
    minion.drains && status.surveyed && minion.replicas == 0
}

/// Returns the minion's state in one word.
pub fn minion_state(minion: &MinionStatus, status: &Status) -> &'static str {
    match minion.liveness {
        Liveness::Alive if is_drained(minion, status) => "drained",
        Liveness::Alive if minion.drains => "draining",
        Liveness::Alive => "alive",
        Liveness::Suspect => "suspect",
        Liveness::Dead => "dead",
    }
}

/// Whether a working disk lacks the space for a whole block.
pub fn is_full(disk: &DiskState) -> bool {
    disk.failed.is_none() && disk.bytes_free < u64::from(BLOCK_BYTES_MAX)
}
