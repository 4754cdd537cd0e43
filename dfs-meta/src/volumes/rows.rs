//! Finds the volumes above an inode, and the instants that they retain.

use crate::{
    quota::account,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{EraRow, PinsRow, VolumeRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::id::InodeId;
use std::ops::ControlFlow;

/// The volumes that contain the inodes of a quota, nearest first. They include a removed one.
pub fn above(
    read: &impl Rows,
    quota: Option<InodeId>,
) -> Result<Vec<(InodeId, VolumeRow)>, Damage> {
    let ((chain, removed), mut found) = (account::upwards(read, quota)?, Vec::new());
    for directory in chain.into_iter().chain(removed) {
        found.extend(read.row(directory)?.map(|row| (directory, row)));
    }
    Ok(found)
}

/// Visits the volumes after a directory in the order of their ids, also the removed ones.
pub fn each(
    read: &impl Rows,
    after: InodeId,
    mut visit: impl FnMut(InodeId, VolumeRow) -> ControlFlow<()>,
) -> Result<(), Damage> {
    let range = KeyRange::after(all::volumes(), Key::Volume(after));
    read.each(range, Direction::Up, |key, row| match key {
        Key::Volume(directory) => visit(directory, row),
        _ => unreachable!("the range is of volumes"),
    })
}

/// The row of a directory that becomes a volume now.
pub fn new(read: &impl Rows) -> Result<VolumeRow, Damage> {
    let era = read.row::<EraRow>(())?.unwrap_or_default();
    Ok(VolumeRow {
        since: era.newest.filter(|_| era.is_unchanged).unwrap_or(era.next),
        ..VolumeRow::default()
    })
}

/// Whether a snapshot has lost a volume that contains the inodes of this quota (V8).
pub fn is_dropped(read: &impl Rows, quota: Option<InodeId>, snapshot: u32) -> Result<bool, Damage> {
    let volumes = above(read, quota)?;
    if volumes
        .iter()
        .all(|(_, row)| row.dropped_before <= snapshot)
    {
        return Ok(false);
    }
    let pins = read.row::<PinsRow>(())?.unwrap_or_default();
    Ok(!pins.spared(true).contains(&snapshot))
}

/// Takes the volumes of a quota out of all snapshots before `until`.
pub fn drop_before(txn: &mut Txn<'_>, quota: Option<InodeId>, until: u32) -> Result<(), Damage> {
    for (directory, mut row) in above(txn, quota)? {
        if row.dropped_before < until {
            row.dropped_before = until;
            txn.put(directory, &row);
        }
    }
    Ok(())
}
