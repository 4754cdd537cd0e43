//! The alarms about overdue exports and backups, and the notes, which leave the verdict alone.

use crate::{leader::Leader, repair::last_copies::NAMES_MAX};
use dfs_host::report::Problem;
use dfs_meta::history::space::path_of;
use dfs_meta::tables::{rows::FactsRow, txn::Rows};
use dfs_proto::service::Alarm;
use std::time::Duration;

/// The kind and subject of the fact that the authority lacks an export.
pub(super) const UNEXPORTED: (&str, &str) = ("note", "export");

/// A missing export is only a note for this long, so that a new cluster is healthy.
const EXPORT_TIME: Duration = Duration::from_secs(3600);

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
    let problems = late.into_iter().chain(fault).map(Problem::alarm);
    problems.chain(unexported(leader).filter(|_| is_export_overdue(leader)))
}

/// The note about blocks without a good copy that only snapshots use. It names the first file.
fn unreadable_past(leader: &Leader) -> Option<Alarm> {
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

pub(super) fn notes(leader: &Leader) -> Vec<Alarm> {
    let number = leader.repair.replicas.spared.lock().len() as u64;
    let spared = (number > 0 && leader.recovered.is_some())
        .then(|| Problem::BlocksSpared { number }.alarm());
    let export = unexported(leader).filter(|_| !is_export_overdue(leader));
    [
        export,
        spared,
        unreadable_past(leader),
        leader.trust.refusal(),
    ]
    .into_iter()
    .flatten()
    .collect()
}
