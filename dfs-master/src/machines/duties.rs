//! The alarms about overdue exports and backups, and the notes, which leave the verdict alone.

use crate::leader::Leader;
use dfs_host::report::{count, span};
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
    (!is_saved && has_others).then(|| Alarm {
        what: "The authority has no current export: if the master is lost, every machine must join again.".to_owned(),
        remedy: format!("Run `sudo dfs authority export FILE` on {}, and store the file elsewhere.", leader.host.name),
    })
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
    let late = late.map(|(at, _)| Alarm {
        what: format!(
            "The last scheduled backup is {} old.",
            span(now.millis_since(at))
        ),
        remedy:
            "See `journalctl -u dfs-backup` on the machine that makes them, or end the schedule \
                 with `sudo dfs backup --unschedule`."
                .to_owned(),
    });
    late.into_iter()
        .chain(unexported(leader).filter(|_| is_export_overdue(leader)))
}

pub(super) fn notes(leader: &Leader) -> Vec<Alarm> {
    let spared = leader.repair.replicas.spared.lock().len() as u64;
    let spared = (spared > 0 && leader.recovered.is_some()).then(|| Alarm {
        what: format!(
            "The minions spare {} of blocks that are unknown since the recovery.",
            count(spared, "replica")
        ),
        remedy:
            "They may hold the last writes before it, and are dropped after `spare-unknown-for`."
                .to_owned(),
    });
    let export = unexported(leader).filter(|_| !is_export_overdue(leader));
    [export, spared, leader.trust.refusal()]
        .into_iter()
        .flatten()
        .collect()
}
