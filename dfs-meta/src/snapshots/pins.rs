//! Applies the logged changes of pins, and chooses the snapshots that stay (H7).

use super::{late_pins, offsite, take::take_whole, trash};
use crate::tables::{
    damage::Damage,
    key::Key,
    rows::{Cloning, Named, PinsRow, Snapshot, SnapshotsRow},
    txn::{Rows, Txn},
    version::Version,
};
use bytes::Bytes;
use dfs_proto::{
    error::FsError,
    id::SessionId,
    name::Name,
    service::{NAMED_MAX, OffsiteChange, Retention},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The most sessions with pins. They share one row.
const READERS_MAX: usize = 1024;

/// A change of [`PinsRow`]. Add new variants at the end: the log stores the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum PinChange {
    /// Takes a snapshot with this name.
    Name(Name),
    /// Removes a name. Its snapshot then expires like any other.
    Unname(Name),
    /// Replaces the pins of a session.
    Read(SessionId, Vec<u32>),
    /// Ends the pins of all sessions, for a full disk.
    EndReads,
    /// Announces a clone, and whether it needs a snapshot of the present. `None` ends it.
    Clone(Option<(Cloning, bool)>),
    /// Changes the state of off-site backups.
    Offsite(OffsiteChange),
}

/// The row.
pub fn row(read: &impl Rows) -> Result<PinsRow, Damage> {
    Ok(read.row(())?.unwrap_or_default())
}

pub(super) fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &PinChange) -> Result<(), FsError> {
    let mut pins = row(txn)?;
    match change.clone() {
        PinChange::Name(name) if pins.named.iter().any(|one| one.name == name) => {
            return Err(FsError::Exists);
        }
        PinChange::Name(_) if pins.named.len() >= NAMED_MAX => {
            return Err(FsError::Invalid(format!(
                "at most {NAMED_MAX} snapshots can have names; remove one with `dfs snapshot remove`"
            )));
        }
        PinChange::Name(name) => {
            let snapshot = take_whole(txn, now, false)?;
            pins.named.push(Named {
                name,
                snapshot,
                at: now,
            });
        }
        PinChange::Unname(name) => {
            let at = pins.named.iter().position(|one| one.name == name);
            pins.named.remove(at.ok_or(FsError::NotFound)?);
        }
        PinChange::Read(session, snapshots) => {
            pins.readers.remove(&session);
            if !snapshots.is_empty() && pins.readers.len() < READERS_MAX {
                pins.readers.insert(session, snapshots);
            }
        }
        PinChange::EndReads => pins.readers.clear(),
        PinChange::Clone(None) => pins.cloning = None,
        PinChange::Clone(Some((clone, is_present))) => {
            let snapshot = is_present.then(|| take_whole(txn, now, true)).transpose()?;
            pins.cloning = Some(Cloning { snapshot, ..clone });
        }
        PinChange::Offsite(change) => {
            pins.offsite = offsite::apply(txn, now, pins.offsite, change)?
        }
    }
    txn.put((), &pins);
    Ok(())
}

/// The snapshots that `retention`, a pin or the trash retains, oldest first.
pub fn retained(
    read: &impl Rows,
    history: &SnapshotsRow,
    retention: Retention,
) -> Result<Vec<Snapshot>, Damage> {
    let (pins, others) = (row(read)?, late_pins::retained(read, history, retention)?);
    let mut numbers = Vec::from_iter(others.iter().map(|one| one.number));
    numbers.extend(pins.of_names().chain(pins.in_use()));
    numbers.extend(trash::retained(read, history, retention)?);
    numbers.sort_unstable();
    let all = history.snapshots.iter().copied();
    Ok(all
        .filter(|one| numbers.binary_search(&one.number).is_ok())
        .collect())
}

/// The indices of those of the ascending `snapshots` that lie in a range.
pub(super) fn within(snapshots: &[u32], range: &Range<u32>) -> Range<usize> {
    let below = |bound| snapshots.partition_point(|number| *number < bound);
    below(range.start)..below(range.end.max(range.start))
}

/// The names of the snapshots that contain one of these versions.
pub fn names_with(read: &impl Rows, keys: &[Bytes]) -> Result<Vec<Name>, Damage> {
    let (pins, mut found) = (row(read)?, Vec::new());
    let numbers = Vec::from_iter(pins.of_names());
    for key in keys.iter().filter(|_| !numbers.is_empty()) {
        if let (Key::Version { until, .. }, Some(value)) = (Key::parse(key)?, read.value(key)?) {
            found.extend(within(
                &numbers,
                &(Version::decode(key, value)?.since..until),
            ));
        }
    }
    found.sort_unstable();
    found.dedup();
    Ok(found
        .into_iter()
        .map(|at| pins.named[at].name.clone())
        .collect())
}
