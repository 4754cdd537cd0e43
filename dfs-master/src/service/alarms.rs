//! Derives the alarms of `dfs status` from the leader's state. Pure.

use dfs_host::report::{Problem, is_full};
use dfs_proto::{
    block::Copies,
    id::MinionId,
    minion::{DiskNote, Liveness},
    service::{Alarm, DrainStatus, MachineStatus, MinionStatus, Presence},
};
use std::collections::BTreeSet;

/// A write or sync of this duration shows a hanging disk.
const HANGS_AFTER_MS: u64 = crate::machines::trials::HANGS_AFTER.as_secs() * 1000;

/// The state from which alarms are derived.
pub(super) struct Health<'a> {
    /// Copies wanted by the settings, and copies that are possible now.
    pub(super) copies: (u32, Copies),
    /// The minions.
    pub(super) minions: &'a [MinionStatus],
    /// The machines.
    pub(super) machines: &'a [MachineStatus],
    /// The disks that are being emptied.
    pub(super) drains: &'a [DrainStatus],
    /// Replicas known to be damaged.
    pub(super) damaged_replicas: u64,
    /// Blocks with too few copies, by how many are left.
    pub(super) under_replicated: &'a [u64],
    /// Blocks without a writer that wait for minions.
    pub(super) waiting: usize,
    /// The machines of the sessions whose replay waits for minions.
    pub(super) unreplayed: BTreeSet<String>,
    /// The master's disk is full.
    pub(super) read_only: bool,
    /// Several masters vote, so `read_only` refers to their majority.
    pub(super) is_group: bool,
    /// The reserve's current and full sizes.
    pub(super) reserve: (u64, u64),
    /// The number of missing standby copies.
    pub(super) missing_standbys: usize,
    /// No standby copy has the last synced change.
    pub(super) is_standby_behind: bool,
    /// No minion of another machine has confirmed this master.
    pub(super) unconfirmed: bool,
    /// Minions whose standby copy has changes that the last recovery omitted.
    pub(super) preserved: Vec<MinionId>,
    /// Directories whose policy demands more copies than there are minions for.
    pub(super) unwritable: usize,
    /// The machines whose silence is announced.
    pub(super) away: BTreeSet<String>,
    /// Why the last checkpoint failed, if it did.
    pub(super) checkpoint_failure: Option<String>,
}

/// The alarms, worst first.
pub(super) fn alarms(health: &Health<'_>) -> Vec<Alarm> {
    let mut found = Vec::new();
    of_master(health, &mut found);
    of_minions(health, &mut found);
    of_blocks(health, &mut found);
    found.into_iter().map(Problem::alarm).collect()
}

fn of_master(health: &Health<'_>, found: &mut Vec<Problem>) {
    let (is_group, number) = (health.is_group, health.missing_standbys);
    if health.read_only {
        found.push(Problem::ReadOnly { is_group });
    } else if health.reserve.0 < health.reserve.1 {
        found.push(Problem::ReserveUsed {});
    }
    if number > health.away.len() {
        found.push(Problem::StandbysMissing { number });
    }
    if health.is_standby_behind {
        found.push(Problem::StandbyBehind {});
    }
    if let Some(why) = health.checkpoint_failure.clone() {
        found.push(Problem::CheckpointFailed { why });
    }
    if health.unconfirmed {
        let mut minions = health.minions.iter();
        let lost = minions.find(|one| one.liveness == Liveness::Dead);
        let lost = lost.map(|one| one.minion);
        found.push(Problem::MasterUnconfirmed { lost });
    }
    for &minion in &health.preserved {
        found.push(Problem::StandbyNewer { minion });
    }
}

fn of_minions(health: &Health<'_>, found: &mut Vec<Problem>) {
    let is_alive = |one: &&MinionStatus| one.liveness == Liveness::Alive;
    let (all, alive) = (
        health.minions.len(),
        health.minions.iter().filter(is_alive).count(),
    );
    let least = usize::try_from(health.copies.1.least).unwrap_or(usize::MAX);
    if all == 0 || alive < least {
        found.push(Problem::TooFewMinions { alive, all, least });
    }
    let stores = |one: &&MinionStatus| one.disks.iter().any(|disk| disk.failed.is_none());
    let storing = health
        .minions
        .iter()
        .filter(is_alive)
        .filter(stores)
        .count();
    if (storing, least) == (1, 1) && health.copies.1.wanted > 1 && health.away.is_empty() {
        found.push(Problem::OneCopyMeanwhile {});
    }
    if let directories @ 1.. = health.unwritable {
        found.push(Problem::PolicyUnmet { directories });
    }
    for minion in health.minions {
        of_minion(health, minion, found);
        of_disks(health, minion, found);
    }
}

fn of_minion(health: &Health<'_>, one: &MinionStatus, found: &mut Vec<Problem>) {
    let (minion, host) = (one.minion, one.host.clone());
    // A retirement must reach nothing that still runs, and no namesake.
    let is_machine_down = health.machines.iter().any(|machine| {
        machine.minions == [minion] && machine.presence == Presence::Down && machine.mounts == 0
    });
    let days = one.scrub_late_ms / (24 * 3_600_000);
    found.extend(match one.liveness {
        Liveness::Alive => (days > 0).then_some(Problem::ScrubLate { minion, host, days }),
        _ if health.away.contains(&host) => None,
        Liveness::Suspect => Some(Problem::MinionSilent { minion, host }),
        Liveness::Dead => Some(Problem::MinionDead {
            minion,
            host,
            is_machine_down,
        }),
    });
}

fn of_disks(health: &Health<'_>, one: &MinionStatus, found: &mut Vec<Problem>) {
    let works = |one: &&MinionStatus| one.disks.iter().any(|disk| disk.failed.is_none());
    let is_last = !works(&one);
    let has_target = health.minions.iter().filter(works).count() >= health.copies.1.wanted as usize;
    for disk in &one.disks {
        let (minion, host, path) = (one.minion, one.host.clone(), disk.path.clone());
        let drains = health
            .drains
            .iter()
            .any(|drain| drain.minion == minion && drain.path == path);
        match disk.failed.clone() {
            Some(why) => found.push(Problem::DiskFailed {
                minion,
                host,
                path,
                why,
                is_last,
                waits: is_last && !has_target,
            }),
            None if is_full(disk) && !drains => {
                found.push(Problem::DiskFull { minion, host, path })
            }
            None => {}
        }
    }
}

/// The alarms about the hanging, crawling and starting disks of a minion that sends heartbeats.
pub(super) fn of_speeds(
    one: &MinionStatus,
    notes: &[(MinionId, String, DiskNote)],
    waited_ms: u64,
) -> Vec<Alarm> {
    let (minion, is_hanging, mut found) = (one.minion, waited_ms >= HANGS_AFTER_MS, Vec::new());
    let own = Vec::from_iter(notes.iter().filter(|(of, ..)| *of == minion));
    let hanging = own
        .iter()
        .filter(|(.., note)| note.hangs)
        .map(|(_, path, _)| &**path);
    // The notes on its disks may not have arrived yet.
    let in_service = one
        .disks
        .iter()
        .filter(|disk| disk.failed.is_none() && own.is_empty());
    let paths = Vec::from_iter(hanging.chain(in_service.map(|disk| &*disk.path))).join(" or ");
    if is_hanging && !paths.is_empty() {
        let host = one.host.clone();
        found.push(Problem::DiskHangs {
            minion,
            host,
            paths,
            waited_ms,
        });
    }
    for (_, path, note) in own {
        let (host, path) = (one.host.clone(), path.clone());
        if note.is_starting {
            found.push(Problem::DiskStarting { minion, host, path });
        } else if note.crawls && !(is_hanging && note.hangs) {
            found.push(Problem::DiskSlow { minion, host, path });
        }
    }
    found.into_iter().map(Problem::alarm).collect()
}

fn of_blocks(health: &Health<'_>, found: &mut Vec<Problem>) {
    if let number @ 1.. = health.damaged_replicas {
        found.push(Problem::ReplicasDamaged { number });
    }
    if let Some(&number @ 1..) = health.under_replicated.first() {
        found.push(Problem::BlocksUnreadable { number });
    }
    for host in health.unreplayed.iter().cloned() {
        found.push(Problem::ReplayWaits { host });
    }
    if let number @ 1.. = health.waiting as u64 {
        found.push(Problem::BlocksUnsealed { number });
    }
    let (wanted, possible, minions) = (
        health.copies.0,
        health.copies.1.wanted,
        health.minions.len(),
    );
    if possible == 1 && minions > 0 || possible < wanted {
        let draining = health.minions.iter().find(|one| one.drains);
        let draining = draining.map(|one| one.minion);
        found.push(Problem::FewCopies {
            possible,
            wanted,
            minions,
            draining,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_alarm_has_a_remedy_and_a_full_master_comes_first() {
        let health = Health {
            copies: (
                3,
                Copies {
                    wanted: 1,
                    least: 1,
                },
            ),
            minions: &[],
            machines: &[],
            drains: &[],
            damaged_replicas: 2,
            under_replicated: &[1, 4],
            waiting: 1,
            unreplayed: BTreeSet::new(),
            read_only: true,
            is_group: false,
            reserve: (0, 10),
            missing_standbys: 2,
            is_standby_behind: false,
            unconfirmed: true,
            preserved: vec![MinionId(2)],
            unwritable: 1,
            away: BTreeSet::new(),
            checkpoint_failure: Some("no".to_owned()),
        };
        let alarms = alarms(&health);
        let whats: Vec<&str> = alarms.iter().map(|alarm| alarm.what.as_str()).collect();
        assert!(whats[0].contains("read-only"));
        assert_eq!(whats.len(), 11, "{whats:#?}");
        assert!(alarms.iter().all(|alarm| !alarm.remedy.is_empty()));
    }
}
