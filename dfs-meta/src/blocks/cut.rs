//! Removes lost data from files: bytes that were committed, never synced, and lost in a crash.
//!
//! A file is truncated at its first lost byte, as if the crash had preceded that write. Synced
//! bytes beyond that point must survive (D3). In that case the lost range becomes a hole, as it
//! does under a later writer that still has the file open.

use crate::tables::rows::OpenRow;
use crate::tables::rows::OutboxRow;
use crate::{
    blocks::{
        extents::{self, Map},
        truncate,
        uses::{Use, replace_old, uses},
    },
    tables::{
        rows::{BlockRow, Body, InodeRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::id::SessionId;
use dfs_proto::{
    error::FsError,
    extent::{Extent, FileRange},
    id::{BlockId, InodeId},
    time::Timestamp,
};
use std::{collections::BTreeMap, ops::ControlFlow};

/// Removes the bytes of `block` at or above `length` from all files.
pub fn above(
    txn: &mut Txn<'_>,
    now: Timestamp,
    block: BlockId,
    length: u32,
) -> Result<(), FsError> {
    let mut lost: BTreeMap<(InodeId, u32), Vec<Extent>> = BTreeMap::new();
    let split = |extent: &Extent| {
        let end = extent.file_offset + u64::from(length.saturating_sub(extent.block_offset));
        let rest = FileRange {
            start: end,
            end: u64::MAX,
        };
        (extent.clip(FileRange::of(0, end)), extent.clip(rest))
    };
    for Use { map, extent, until } in uses(txn, block)? {
        if let (None, (_, Some(part))) = (until, split(&extent)) {
            lost.entry((map.inode, map.generation))
                .or_default()
                .push(part);
        }
    }
    for ((inode, generation), parts) in lost {
        match txn.row::<InodeRow>(inode)? {
            Some(row) if row.generation == generation => {
                cut_file(txn, now, inode, row, &parts)?;
            }
            // An old generation is garbage, so its extents are removed whole.
            Some(_) | None => erase_old(txn, Map { inode, generation }, block, length)?,
        }
    }
    // This includes the versions just saved. Their inodes still count the lost bytes, so that an
    // undo notices the loss.
    for old in uses(txn, block)?.iter().filter(|one| one.until.is_some()) {
        if let (kept, Some(_)) = split(&old.extent) {
            replace_old(txn, old, kept.as_slice())?;
        }
    }
    Ok(())
}

fn cut_file(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    mut row: InodeRow,
    parts: &[Extent],
) -> Result<(), FsError> {
    let stored = row.stored;
    let mut lost = Vec::new();
    for part in parts {
        lost.extend(extents::in_place(txn, Map::of(inode, &row), part)?);
    }
    // A reverse row that contradicts the file's extents must not truncate the file.
    let Some(first) = lost.iter().map(|part| part.file_offset).min() else {
        return Ok(());
    };
    for part in &lost {
        extents::remove(txn, inode, &mut row, part.range())?;
    }
    extents::recount(txn, stored, &row)?;
    let writer = txn
        .row::<BlockRow>(lost[0].block)?
        .map(|block| block.session);
    let (end, has_writer) = retained_end(txn, (inode, &row), writer)?;
    let size = if has_writer {
        row.size
    } else {
        first.max(end).min(row.size)
    };
    truncate::trim(txn, now, inode, &mut row, size)?;
    row.size = size;
    row.truncations += u32::from(!has_writer);
    row.modify(now);
    if row.body == Body::Extents && extents::has_none(txn, inode, &row)? {
        row.body = Body::Empty;
    }
    txn.put(inode, &row);
    Ok(())
}

/// The end of the last byte of a file that is known to be synced. Also returns whether another session
/// than the `lost` one has written the file and still holds it open.
fn retained_end(
    txn: &Txn<'_>,
    (inode, row): (InodeId, &InodeRow),
    lost: Option<SessionId>,
) -> Result<(u64, bool), FsError> {
    let (mut end, mut has_writer) = (0, false);
    let mut synced: BTreeMap<BlockId, u32> = BTreeMap::new();
    let mut extents = Vec::new();
    let everything = FileRange::of(0, u64::MAX);
    Map::of(inode, row).overlapping(txn, everything, |extent| {
        extents.push(extent);
        ControlFlow::Continue(())
    })?;
    for extent in extents {
        let upto = match synced.entry(extent.block) {
            std::collections::btree_map::Entry::Occupied(known) => *known.get(),
            std::collections::btree_map::Entry::Vacant(unknown) => {
                let row = txn.row::<BlockRow>(extent.block)?;
                // Earlier builds truncate, and no session has an outbox beside them.
                if let Some(other) = row
                    .as_ref()
                    .map(|row| row.session)
                    .filter(|one| Some(*one) != lost)
                {
                    has_writer |=
                        txn.has::<OutboxRow>(other)? && txn.has::<OpenRow>((other, inode))?;
                }
                *unknown.insert(row.map_or(0, |row| row.synced))
            }
        };
        let bytes = upto.saturating_sub(extent.block_offset).min(extent.len);
        if bytes > 0 {
            end = end.max(extent.file_offset + u64::from(bytes));
        }
    }
    Ok((end, has_writer))
}

/// Removes the extents of an old generation that reference lost bytes.
fn erase_old(txn: &mut Txn<'_>, map: Map, block: BlockId, length: u32) -> Result<(), FsError> {
    let mut old = Vec::new();
    let everything = FileRange::of(0, u64::MAX);
    map.overlapping(txn, everything, |extent| {
        if extent.block == block && extent.block_end() > length {
            old.push(extent);
        }
        ControlFlow::Continue(())
    })?;
    for extent in old {
        extents::erase(txn, map, &extent);
    }
    Ok(())
}
