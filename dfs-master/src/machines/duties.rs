//! The alarms about overdue exports and backups, and the notes, which leave the verdict alone.

use crate::{leader::Leader, minions::Member, repair::retire::NAMES_MAX};
use dfs_host::report::Problem;
use dfs_meta::{
    snapshots::space::path_of,
    tables::{
        rows::{EpochTimesRow, FactsRow, PinsRow, SnapshotsRow},
        txn::Rows,
    },
};
use dfs_proto::{minion::Liveness, service::Alarm};
use std::time::Duration;

/// The kind and subject of the fact that the authority lacks an export.
pub(super) const UNEXPORTED: (&str, &str) = ("note", "export");

/// A missing export is only a note for this long, so that a new cluster is healthy.
const EXPORT_TIME: Duration = Duration::from_secs(3600);

/// A smaller step of the clock is not noted.
const CLOCK_GAP_MIN_MS: u64 = 60_000;
/// The clock is compared with this many snapshots, and with the last leader's start for this long.
const CLOCK_WITNESSES: (usize, Duration) = (60, Duration::from_secs(86_400));

/// The advice for a lone master with other machines, whose authority has no export.
pub(super) fn unexported(leader: &Leader) -> Option<Alarm> {
    let is_saved = leader.machines().exported == Some(leader.trust.authority()?.key_hash())
        || leader.host.group.has_several_voters();
    let has_others = leader
        .minions
        .roster
        .lock()
        .iter()
        .any(|(_, member)| leader.host.is_remote(&member.registration));
    let host = leader.host.name.clone();
    (!is_saved && has_others).then(|| Problem::AuthorityUnexported { host }.alarm())
}

fn is_export_overdue(leader: &Leader) -> bool {
    let row: FactsRow = leader
        .reader
        .view_tables()
        .row(())
        .ok()
        .flatten()
        .unwrap_or_default();
    let fact = row
        .facts
        .get(&(UNEXPORTED.0.to_owned(), UNEXPORTED.1.to_owned()));
    fact.is_some_and(|(_, since)| since.after(EXPORT_TIME) <= leader.host.clock.wall())
}

pub(crate) fn alarms(leader: &Leader) -> impl Iterator<Item = Alarm> {
    let now = leader.host.clock.wall();
    let late = leader
        .machines()
        .backup
        .filter(|(at, every)| at.after(*every).after(*every) < now);
    let late = late.map(|(at, _)| Problem::BackupLate {
        age_ms: now.millis_since(at),
    });
    let fault = leader.notification_fault.lock().clone();
    let fault = fault.map(|why| Problem::NotificationFailed {
        host: leader.host.name.clone(),
        why,
    });
    let lost = leader
        .repair
        .replicas
        .survey
        .lock()
        .last()
        .map(|last| last.lost_for_backup);
    let lost = lost
        .filter(|number| *number > 0)
        .map(|number| Problem::BackupIncomplete { number });
    let problems = late
        .into_iter()
        .chain(lost)
        .chain(fault)
        .map(Problem::alarm);
    problems.chain(unexported(leader).filter(|_| is_export_overdue(leader)))
}

/// The note about blocks without a good copy that only snapshots use. It names the first file.
fn unreadable_past(leader: &Leader) -> Option<Alarm> {
    // While all minions are off, every block is unreadable, and none is known to be lost.
    let is_alive = |(_, member): (_, &Member)| member.liveness == Liveness::Alive;
    leader
        .minions
        .roster
        .lock()
        .iter()
        .any(is_alive)
        .then_some(())?;
    let (number, block) = leader
        .repair
        .replicas
        .survey
        .lock()
        .last()?
        .unreadable_past?;
    let file = *leader.reader.users(block, 1).ok()?.first()?;
    let path = path_of(&leader.reader.view_tables(), file, NAMES_MAX).ok()?;
    let problem = Problem::PastUnreadable {
        number,
        path: path.map(Vec::from),
        master: leader.member.status().leader()?.address.clone(),
    };
    Some(problem.alarm())
}

/// The note about a clock that is behind recent times in the tables. Either of them may be wrong.
fn clock_behind(leader: &Leader) -> Option<Alarm> {
    let (view, (count, term)) = (leader.reader.view_tables(), CLOCK_WITNESSES);
    let history: SnapshotsRow = view.row(()).ok()?.unwrap_or_default();
    let epochs: EpochTimesRow = view.row(()).ok()?.unwrap_or_default();
    let is_new = leader.host.clock.monotonic() < leader.since + term;
    let starts = epochs.0.iter().rev().take(2).filter(|_| is_new);
    let taken = history.snapshots.iter().rev().take(count);
    let times = taken.map(|one| one.time).chain(starts.map(|(_, at)| *at));
    // A backup from the future silences the alarm about late ones.
    let pins: PinsRow = view.row(()).ok()?.unwrap_or_default();
    let times = times
        .chain(pins.offsite.map(|state| state.newest()))
        .chain(leader.machines().backup.map(|(at, _)| at));
    let latest = times.fold(leader.proposer.now(), Ord::max);
    let (name, gap_ms) = (
        leader.host.name.clone(),
        latest.millis_since(leader.host.clock.wall()),
    );
    (gap_ms > CLOCK_GAP_MIN_MS).then(|| Problem::ClockBehind { name, gap_ms }.alarm())
}

pub(super) fn notes(leader: &Leader) -> Vec<Alarm> {
    let number = leader.repair.replicas.spared.lock().len() as u64;
    let spared = (number > 0 && leader.recovered.is_some())
        .then(|| Problem::BlocksSpared { number }.alarm());
    let export = unexported(leader).filter(|_| !is_export_overdue(leader));
    [
        export,
        spared,
        clock_behind(leader),
        unreadable_past(leader),
        leader.trust.refusal(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
