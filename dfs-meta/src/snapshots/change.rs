//! Applies the logged changes of snapshots, old versions and the undo.

use super::{
    index, job,
    pins::{self, PinChange},
    restore::{self, Restore},
    space::{self, SpaceChange},
    take::take,
    trash,
};
use crate::{
    blocks::collect_garbage::note_lost,
    tables::{
        key::Key,
        rows::{EndingRow, EraRow, Job, SnapshotsRow, UndoRow},
        txn::{Read, Rows, Txn},
        version::Version,
    },
};
use bytes::Bytes;
use dfs_proto::{
    error::FsError,
    service::{Retention, UndoNotes, UndoReport},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// A change of the history. Add new variants at the end: the log stores the variant index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SnapshotChange {
    /// Takes a snapshot, unless nothing has changed or the retention is `none`.
    Snapshot,
    /// Expires the snapshots beyond this retention, which may be below the configured one.
    Expire(Retention),
    /// Sets the retention.
    Retain(Retention),
    /// Deletes the versions or endings with these keys, if no retained snapshot contains them.
    Collect(Vec<Bytes>),
    /// Deletes the versions with these keys.
    Forget(Vec<Bytes>),
    /// Starts an undo of commit 4455e92.
    BeginUndo(Box<UndoRow>),
    /// Restores names of the running undo, if its plan has reached this position.
    Restore(u64, Vec<Restore>),
    /// Ends the running undo with an error.
    FailUndo(String),
    /// Takes a snapshot from which the next undo copies the present.
    Base,
    /// Starts an undo, with the report of its plan.
    BeginJob(Box<(Job, UndoReport)>),
    /// Ends the running undo, with the notes of its plan.
    EndJob(Box<UndoNotes>),
    /// Removes the half restored file of the running undo.
    DropPartial,
    /// Changes the space of old contents, also during an undo.
    Space(SpaceChange),
    /// Changes the pins, also during an undo. Needs format level 6.
    Pin(PinChange),
    /// Begins the index of changes, or adds some older rows to it. Needs format level 8.
    Index,
    /// Opens or closes the trash. Needs format level 9.
    Trash(bool),
}

/// Applies a change.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, change: &SnapshotChange) -> Result<(), FsError> {
    let mut history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    let running = job::alone(txn)?;
    match (change, running) {
        (SnapshotChange::Snapshot, _) => take(txn, now, false)?,
        (SnapshotChange::Space(change), _) => space::apply(txn, now, change)?,
        (SnapshotChange::Pin(change), _) => pins::apply(txn, now, change)?,
        (SnapshotChange::Trash(is_open), _) => trash::set_open(txn, now, *is_open)?,
        (SnapshotChange::Index, _) => index::fill(txn)?,
        (SnapshotChange::Retain(retention), _) => {
            history.retention = *retention;
            txn.put((), &history);
        }
        (SnapshotChange::Restore(from, names), Some(mut one)) if one.undo.report.done == *from => {
            restore::step(txn, now, &mut one, names)?;
            job::store_alone(txn, &one)?;
        }
        (SnapshotChange::FailUndo(why), Some(mut one)) => {
            restore::drop_partial(txn, now, &mut one)?;
            job::store_alone(txn, &one)?;
            job::fail(txn, one.undo, why)?;
        }
        (SnapshotChange::EndJob(notes), Some(mut one)) => {
            restore::name_clone(txn, now, &mut one.undo)?;
            job::end(txn, one.undo, notes)?;
        }
        (SnapshotChange::DropPartial, Some(mut one)) => {
            restore::drop_partial(txn, now, &mut one)?;
            job::store_alone(txn, &one)?;
        }
        (
            SnapshotChange::Restore(..)
            | SnapshotChange::FailUndo(_)
            | SnapshotChange::EndJob(_)
            | SnapshotChange::DropPartial,
            _,
        ) => {}
        // An undo that runs alone has no pins (H5).
        (_, Some(_)) => {
            let why = "an undo is running; try again when it has ended";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        (SnapshotChange::Expire(retention), None) => {
            history.snapshots = pins::retained(txn, &history, *retention)?;
            let era = txn.era()?;
            let newest = history.snapshots.last().map(|one| one.number);
            let is_unchanged = era.is_unchanged && newest == era.newest;
            txn.set_era(EraRow {
                newest,
                is_unchanged,
                ..era
            });
            txn.put((), &history);
        }
        (SnapshotChange::Base, None) => take(txn, now, true)?,
        (SnapshotChange::Collect(keys), None) => delete(txn, now, keys, &history)?,
        (SnapshotChange::Forget(keys), None) => {
            index::note_forgotten(txn, keys)?;
            delete(txn, now, keys, &SnapshotsRow::default())?;
        }
        (SnapshotChange::BeginUndo(undo), None) => txn.put((), &**undo),
        (SnapshotChange::BeginJob(begun), None) => job::begin(txn, &begun.0, &begun.1)?,
    }
    Ok(())
}

/// Deletes the versions that no snapshot of `history` contains.
fn delete(
    txn: &mut Txn<'_>,
    now: Timestamp,
    keys: &[Bytes],
    history: &SnapshotsRow,
) -> Result<(), FsError> {
    let mut blocks = Vec::new();
    for key in keys {
        let (of, until) = match Key::parse(key)? {
            Key::Version { of, until } => (of, until),
            Key::Ending(id) if history.newest_in(id.since..id.until).is_none() => {
                txn.delete::<EndingRow>(id);
                (id.of, id.until)
            }
            _ => continue,
        };
        let Some(value) = txn.value(&Key::Version { of, until }.bytes())? else {
            continue;
        };
        let since = Version::decode(key, value)?.since;
        if history.newest_in(since..until).is_none() {
            let extent = txn.delete_version(Key::parse(of)?, until)?;
            blocks.extend(extent.map(|extent| (extent.block, extent.len)));
        }
    }
    Ok(note_lost(txn, now, blocks)?)
}
