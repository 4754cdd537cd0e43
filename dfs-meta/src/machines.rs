//! The log commands of routine administration, and the event log.

use crate::tables::{
    rows::{Absence, EventRow, Fact, FactsRow, MachinesRow, MountRecord, StoredToken, UpkeepRow},
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    id::MinionId,
    service::{Alarm, ClusterEvent},
    time::Timestamp,
};
use dfs_trust::{IdentityId, KeyHash};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// The number of events retained.
pub const EVENTS_MAX: u64 = 10_000;

/// New, changed and ended facts, by kind and subject.
pub type News = Vec<((String, String), Option<Fact>)>;

/// A change of [`MachinesRow`], [`FactsRow`] or [`UpkeepRow`]. Add new variants at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MachinesChange {
    /// Sets or ends a machine's absence.
    Away(String, Option<Absence>),
    /// Replaces the address that a minion states with the second one.
    Moved(MinionId, String, String),
    /// Adds or updates a token, and drops those that have expired.
    Token(KeyHash, StoredToken),
    /// Drops all tokens.
    VoidTokens,
    /// This authority was exported.
    Exported(KeyHash),
    /// A backup is complete, and the next is due after this time; `None` ends the schedule.
    Backup(Option<Duration>),
    /// Logs an event for each.
    Facts(News),
    /// Lets a client manage its subtree.
    Managing(IdentityId),
    /// Sets or removes the record of a mount. This and the next variant need format level 6.
    Mount((String, String), Option<MountRecord>),
    /// Replaces the notified alarms.
    Notified(BTreeMap<(String, String), Alarm>),
}

/// Applies a change.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &MachinesChange) -> Result<(), FsError> {
    let mut row: MachinesRow = txn.row(())?.unwrap_or_default();
    match change.clone() {
        MachinesChange::Away(name, Some(absence)) => _ = row.away.insert(name, absence),
        MachinesChange::Away(name, None) => _ = row.away.remove(&name),
        MachinesChange::Moved(minion, stated, working) => {
            _ = row.moved.insert(minion, (stated, working))
        }
        MachinesChange::Token(hash, token) => {
            row.tokens.retain(|_, token| token.until > now);
            row.tokens.insert(hash, token);
        }
        // A restore voids the tokens too, and must not add a row that an earlier build lacks.
        MachinesChange::VoidTokens if row.tokens.is_empty() => return Ok(()),
        MachinesChange::VoidTokens => row.tokens.clear(),
        MachinesChange::Exported(authority) => row.exported = Some(authority),
        MachinesChange::Backup(every) => row.backup = every.map(|every| (now, every)),
        MachinesChange::Managing(client) => _ = row.managing.insert(client),
        MachinesChange::Facts(news) => record(txn, now, news)?,
        MachinesChange::Mount(key, Some(record)) => {
            update(txn, |row| _ = row.mounts.insert(key, record))?
        }
        MachinesChange::Mount(key, None) => update(txn, |row| _ = row.mounts.remove(&key))?,
        MachinesChange::Notified(alarms) => update(txn, |row| row.notified = alarms)?,
    }
    txn.put((), &row);
    Ok(())
}

fn update(txn: &mut Txn<'_>, change: impl FnOnce(&mut UpkeepRow)) -> Result<(), FsError> {
    let mut row: UpkeepRow = txn.row(())?.unwrap_or_default();
    change(&mut row);
    txn.put((), &row);
    Ok(())
}

fn record(txn: &mut Txn<'_>, at: Timestamp, news: News) -> Result<(), FsError> {
    let mut row: FactsRow = txn.row(())?.unwrap_or_default();
    for (key, fact) in news {
        let (kind, earlier) = (key.0.clone(), row.facts.remove(&key));
        let text = fact
            .as_ref()
            .map(|fact| fact.text.clone())
            .or(earlier.map(|(fact, _)| fact.end));
        row.facts.extend(fact.map(|fact| (key, (fact, at))));
        if let Some(text) = text.filter(|text| !text.is_empty()) {
            push(txn, &mut row, EventRow { at, kind, text });
        }
    }
    txn.put((), &row);
    Ok(())
}

/// Adds an event that begins or ends no fact.
pub fn log(txn: &mut Txn<'_>, at: Timestamp, kind: String, text: String) -> Result<(), FsError> {
    let mut row: FactsRow = txn.row(())?.unwrap_or_default();
    push(txn, &mut row, EventRow { at, kind, text });
    txn.put((), &row);
    Ok(())
}

fn push(txn: &mut Txn<'_>, facts: &mut FactsRow, event: EventRow) {
    facts.last += 1;
    txn.put(facts.last, &event);
    if facts.last > EVENTS_MAX {
        txn.delete::<EventRow>(facts.last - EVENTS_MAX);
    }
}

/// At most `limit` events before number `before`, newest first.
pub fn events(read: &impl Rows, before: u64, limit: usize) -> Result<Vec<ClusterEvent>, FsError> {
    let last = read.row::<FactsRow>(())?.map_or(0, |row| row.last);
    let mut events = Vec::new();
    for number in (1..before.min(last + 1)).rev().take(limit) {
        let row = read.row(number)?;
        events.extend(row.map(|EventRow { at, kind, text }| ClusterEvent {
            number,
            at,
            kind,
            text,
        }));
    }
    Ok(events)
}
