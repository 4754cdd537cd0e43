//! Derives the alarms of `dfs status` from the leader's state. Pure.

use dfs_host::report::{count, is_full, span};
use dfs_proto::{
    block::Copies,
    id::MinionId,
    minion::Liveness,
    service::{Alarm, MinionStatus},
};
use std::collections::BTreeSet;

/// A write or sync of this duration shows a hanging disk.
const HANGS_AFTER_MS: u64 = 10_000;

/// The state from which alarms are derived.
pub(super) struct Health<'a> {
    /// Copies wanted by the settings, and copies that are possible now.
    pub(super) copies: (u32, Copies),
    /// The minions.
    pub(super) minions: &'a [MinionStatus],
    /// Replicas known to be damaged.
    pub(super) damaged_replicas: u64,
    /// Blocks with too few copies, by how many are left.
    pub(super) under_replicated: &'a [u64],
    /// Blocks without a writer that wait for minions.
    pub(super) waiting: usize,
    /// The master's disk is full.
    pub(super) read_only: bool,
    /// Several masters vote, so `read_only` refers to their majority.
    pub(super) is_group: bool,
    /// The reserve's current and full sizes.
    pub(super) reserve: (u64, u64),
    /// The number of missing standby copies.
    pub(super) missing_standbys: usize,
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

fn alarm(what: String, remedy: &str) -> Alarm {
    Alarm {
        what,
        remedy: remedy.to_owned(),
    }
}

/// The alarms, worst first.
pub(super) fn alarms(health: &Health<'_>) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    of_master(health, &mut alarms);
    of_recovery(health, &mut alarms);
    of_minions(health, &mut alarms);
    of_blocks(health, &mut alarms);
    alarms
}

fn of_master(health: &Health<'_>, alarms: &mut Vec<Alarm>) {
    if health.read_only && health.is_group {
        let what = "Too few masters have disk space: the file system is read-only.".to_owned();
        alarms.push(alarm(
            what,
            "Make space on the full masters, or delete files.",
        ));
    } else if health.read_only {
        let what = "The disk of the master is full: the file system is read-only.".to_owned();
        alarms.push(alarm(
            what,
            "Delete files, or make space on the disk with the master's data.",
        ));
    } else if health.reserve.0 < health.reserve.1 {
        let what = "The reserve on the master's disk has been used.".to_owned();
        alarms.push(alarm(
            what,
            "Make space on the disk with the master's data.",
        ));
    }
    if health.missing_standbys > health.away.len() {
        let what = format!(
            "{} of the minions that should keep a copy of the master's log {}.",
            health.missing_standbys,
            if health.missing_standbys == 1 {
                "has none"
            } else {
                "have none"
            }
        );
        alarms.push(alarm(
            what,
            "Check the minions' logs and the free space on their disks.",
        ));
    }
    if let Some(why) = &health.checkpoint_failure {
        let what = format!("The master could not write its tables: {why}.");
        alarms.push(alarm(
            what,
            "Check the disk with the master's data; nothing is lost yet.",
        ));
    }
}

fn of_recovery(health: &Health<'_>, alarms: &mut Vec<Alarm>) {
    if health.unconfirmed {
        let what = "No minion of another machine has reached this master: changes wait.";
        alarms.push(alarm(
            what.to_owned(),
            "If another master has replaced this one, stop this one. Otherwise start such a \
             minion, or remove the lost ones with `dfs minion remove`.",
        ));
    }
    for minion in &health.preserved {
        let what =
            format!("The standby copy of minion {minion} has changes that this master lacks.");
        alarms.push(alarm(
            what,
            "To discard that copy, stop the minion, remove keepsake/ from its data, and start it. \
             To return to it and lose all later changes, recover the master from that minion alone, \
             with --discard-newer.",
        ));
    }
}

fn of_minions(health: &Health<'_>, alarms: &mut Vec<Alarm>) {
    let alive = health
        .minions
        .iter()
        .filter(|m| m.liveness == Liveness::Alive)
        .count();
    let least = usize::try_from(health.copies.1.least).unwrap_or(usize::MAX);
    if health.minions.is_empty() {
        let what = "There are no minions: no bytes can be stored.".to_owned();
        alarms.push(alarm(what, "Start dfs-minion on at least one machine."));
    } else if alive < least {
        let what = format!(
            "{alive} of {} minions are alive, {least} are needed to write.",
            health.minions.len()
        );
        alarms.push(alarm(what, "Start the missing minions."));
    }
    if health.unwritable > 0 {
        let what = format!(
            "{} directories have a policy that demands more copies at once than there are minions: writes \
             below them wait.",
            health.unwritable
        );
        alarms.push(alarm(
            what,
            "`dfs policy list` says which. Start the missing minions, or set a lower --copies-min.",
        ));
    }
    for minion in health.minions {
        of_minion(minion, health.away.contains(&minion.host), alarms);
    }
}

fn of_minion(minion: &MinionStatus, is_away: bool, alarms: &mut Vec<Alarm>) {
    match minion.liveness {
        Liveness::Alive => {}
_ if is_away => {}
        Liveness::Suspect => alarms.push(alarm(
            format!(
                "Minion {} on {} has been silent for some seconds.",
                minion.minion, minion.host
            ),
            "Check that it is running and reachable.",
        )),
        Liveness::Dead => alarms.push(alarm(
            format!("Minion {} on {} is dead.", minion.minion, minion.host),
            &format!("Start it again. If its machine is lost, run `sudo dfs machine retire {}` on a master's machine.", minion.host),
        )),
    }
    let days = minion.scrub_late_ms / (24 * 3_600_000);
    if minion.liveness == Liveness::Alive && days > 0 {
        let what = format!(
            "Minion {} on {} is {days} d behind with scrubbing: bit rot may go unnoticed.",
            minion.minion, minion.host
        );
        let remedy = "It catches up by itself; if it does not, raise its --background-rate.";
        alarms.push(alarm(what, remedy));
    }
    for disk in &minion.disks {
        let at = format!(
            "{} of minion {} on {}",
            disk.path, minion.minion, minion.host
        );
        match &disk.failed {
            Some(why) => alarms.push(alarm(
                format!("Disk {at} is out of service: {why}."),
                &format!("Its blocks are copied from other minions. On {}, mount the repaired or a new disk \
                     and run `sudo dfs disk add {path}`, or run `sudo dfs disk remove {path}`.", minion.host, path = disk.path),
            )),
            None if is_full(disk) => {
                let remedy = "Delete files, or add disks or minions.";
                alarms.push(alarm(format!("Disk {at} is full."), remedy));
            }
            None => {}
        }
    }
}

/// The alarm about a minion that sends heartbeats, but does not finish a write.
pub(super) fn of_hanging_disk(minion: &MinionStatus, waited_ms: u64) -> Option<Alarm> {
    let in_service = minion.disks.iter().filter(|disk| disk.failed.is_none());
    let paths = Vec::from_iter(in_service.map(|disk| &*disk.path)).join(" or ");
    let (number, host, waited) = (minion.minion, &minion.host, span(waited_ms));
    let what =
        format!("Disk {paths} of minion {number} on {host} has not finished a write for {waited}.");
    let remedy = "Check that disk, and whether a backup has frozen its file system.";
    (waited_ms >= HANGS_AFTER_MS && !paths.is_empty()).then(|| alarm(what, remedy))
}

fn of_blocks(health: &Health<'_>, alarms: &mut Vec<Alarm>) {
    if health.damaged_replicas > 0 {
        let what = format!(
            "Reads avoid {}.",
            count(health.damaged_replicas, "damaged replica")
        );
        alarms.push(alarm(
            what,
            "Check the disks of the minions that reported them.",
        ));
    }
    if let Some(lost) = health.under_replicated.first().filter(|lost| **lost > 0) {
        let what = format!("No live minion has a copy of {}.", count(*lost, "block"));
        alarms.push(alarm(
            what,
            "Start the minions that have them, or return a removed disk with `dfs disk add DIR`.",
        ));
    }
    if health.waiting > 0 {
        let what = format!(
            "{} without a writer cannot be sealed until the minions respond.",
            count(health.waiting as u64, "block")
        );
        alarms.push(alarm(what, "Start the missing minions."));
    }
    let (wanted, possible) = health.copies;
    if possible.wanted == 1 && !health.minions.is_empty() {
        let what = "New blocks get a single copy: a failed disk loses them.".to_owned();
        alarms.push(alarm(
            what,
            "Add minions, or ask for more copies with --copies.",
        ));
    } else if possible.wanted < wanted {
        let what = format!(
            "New blocks get {} copies instead of {wanted}.",
            possible.wanted
        );
        let remedy = match health.minions {
            all if all.iter().any(|one| one.drains) => {
                "Add minions, or end a drain with `dfs minion undrain NAME`."
            }
            [_, _] => "Add a third machine: run `sudo dfs invite all`, and paste that line there.",
            _ => "Add machines with `sudo dfs invite`.",
        };
        alarms.push(alarm(what, remedy));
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
            damaged_replicas: 2,
            under_replicated: &[1, 4],
            waiting: 1,
            read_only: true,
            is_group: false,
            reserve: (0, 10),
            missing_standbys: 2,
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
