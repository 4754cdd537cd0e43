//! Takes a snapshot, and finds the versions that no retained one contains.

use crate::tables::{
    damage::Damage,
    level::{self, Level},
    rows::{EraRow, PinsRow, Snapshot, SnapshotsRow, TrashRow},
    txn::{Rows, Txn},
};
use dfs_proto::{service::Retention, time::Timestamp};
use std::time::Duration;

/// Takes a snapshot, unless nothing has changed or the retention is `none`.
pub(super) fn take(txn: &mut Txn<'_>, now: Timestamp, is_base: bool) -> Result<(), Damage> {
    let mut history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    let pins = txn.row::<PinsRow>(())?;
    if history.retention == Retention::NONE {
        return Ok(());
    }
    if is_base && !txn.era()?.is_unchanged && !txn.has::<TrashRow>(())? {
        // Undos that run alone can keep the periodic expiry waiting.
        let is_pinned = |number| {
            pins.iter()
                .flat_map(PinsRow::in_use)
                .any(|one| one == number)
        };
        history
            .snapshots
            .retain(|one| !one.is_base || is_pinned(one.number));
    }
    append(txn, history, (now, pins.is_some()), is_base).map(drop)
}

/// Returns a snapshot of the present under any retention. The caller pins it.
pub(super) fn take_whole(txn: &mut Txn<'_>, now: Timestamp, is_base: bool) -> Result<u32, Damage> {
    let history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    append(txn, history, (now, true), is_base)
}

/// Times are `distinct` once there are pins, because a time selects a named snapshot.
fn append(
    txn: &mut Txn<'_>,
    mut history: SnapshotsRow,
    (now, distinct): (Timestamp, bool),
    is_base: bool,
) -> Result<u32, Damage> {
    let era = txn.era()?;
    if era.is_unchanged {
        if let Some(last) = history.snapshots.last_mut().filter(|last| last.is_base) {
            last.is_base = is_base;
            txn.put((), &history);
        }
        if let Some(newest) = era.newest {
            return Ok(newest);
        }
    }
    let step = Duration::from_nanos(distinct.into());
    let earliest = history.snapshots.last().map(|last| last.time.after(step));
    let may_return = level::has(txn, Level::WRONG_CLOCKS)?;
    let earliest = earliest.filter(|earliest| !(may_return && earliest.is_far_after(now)));
    let (number, time) = (era.next, earliest.map_or(now, |earliest| earliest.max(now)));
    history.snapshots.push(Snapshot {
        number,
        time,
        is_base,
    });
    txn.put((), &history);
    txn.set_era(EraRow {
        next: number + 1,
        newest: Some(number),
        is_unchanged: true,
    });
    Ok(number)
}
