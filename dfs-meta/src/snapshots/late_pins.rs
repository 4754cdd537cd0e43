//! Retains the snapshot on which a session's late changes build, so that they yield whole files.

use super::retention;
use crate::tables::{
    damage::Damage,
    level::{self, Level},
    rows::{LateRow, Snapshot, SnapshotsRow},
    txn::{Rows, Txn},
};
use dfs_proto::{id::SessionId, service::Retention};

/// The bounds of pins: their number, and their age beside the newest snapshot.
const PINS_MAX: usize = 64;
const PINNED_SECONDS: i64 = 14 * 86_400;

/// Whether a session's late changes are expected.
pub fn has(read: &impl Rows, session: SessionId) -> Result<bool, Damage> {
    let late = read.row::<LateRow>(())?.unwrap_or_default();
    Ok(late.pins.iter().any(|(one, _)| *one == session))
}

/// A session's snapshot, if it is retained.
pub fn of(read: &impl Rows, session: SessionId) -> Result<Option<u32>, Damage> {
    let (late, history) = (
        read.row::<LateRow>(())?.unwrap_or_default(),
        read.row::<SnapshotsRow>(())?.unwrap_or_default(),
    );
    Ok(history
        .snapshots
        .iter()
        .map(|one| one.number)
        .find(|number| late.pins.contains(&(session, Some(*number)))))
}

/// Pins the newest snapshot.
pub fn add(txn: &mut Txn<'_>, session: SessionId) -> Result<(), Damage> {
    let mut late = txn.row::<LateRow>(())?.unwrap_or_default();
    late.pins.push((session, txn.era()?.newest));
    late.pins.drain(..late.pins.len().saturating_sub(PINS_MAX));
    txn.put((), &late);
    Ok(())
}

/// Releases a session's snapshot.
pub fn remove(txn: &mut Txn<'_>, session: SessionId) -> Result<(), Damage> {
    let mut late = txn.row::<LateRow>(())?.unwrap_or_default();
    late.pins.retain(|(one, _)| *one != session);
    txn.put((), &late);
    Ok(())
}

/// The snapshots that `retention` or a pin retains. Pins yield to the lower retention of a full disk.
pub(super) fn retained(
    read: &impl Rows,
    history: &SnapshotsRow,
    retention: Retention,
) -> Result<Vec<Snapshot>, Damage> {
    let all = &history.snapshots;
    let is_wary = retention == history.retention && level::has(read, Level::WRONG_CLOCKS)?;
    let mut retained = match is_wary {
        true => retention::retained(all, retention::widened(all, retention)),
        false => retention::retained(all, retention),
    };
    if let Some(newest) = retained
        .last()
        .copied()
        .filter(|_| retention == history.retention)
    {
        let pins = read.row::<LateRow>(())?.unwrap_or_default().pins;
        let age = |one: &Snapshot| match is_wary {
            true => retention::proven_age(all, retention, one),
            false => newest.time.seconds.saturating_sub(one.time.seconds),
        };
        retained.extend(history.snapshots.iter().filter(|one| {
            pins.iter().any(|(_, pinned)| *pinned == Some(one.number)) && age(one) < PINNED_SECONDS
        }));
        retained.sort_unstable_by_key(|one| one.number);
        retained.dedup();
    }
    Ok(retained)
}
