//! Truncates or extends files: data above the new size is removed, and extensions read as zeros.
//!
//! Trimming very many extents at once would block all other commands. Such a file starts a new
//! generation with the surviving extents instead. The old generation is removed in bounded steps
//! ([`crate::blocks::collect_garbage`]). If very many extents survive too, the file shrinks from its
//! end in steps. Each step is a whole truncation, so no hidden bytes remain that growth could expose.

use crate::{
    blocks::{collect_garbage, extents, inline},
    tables::{
        damage::Damage,
        rows::{Body, ExtentRow, InodeRow, TrimRow, UseRow, XattrRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{FILE_BYTES_MAX, FileKind, without_privileges},
    error::FsError,
    extent::{Extent, FileRange},
    id::InodeId,
    time::Timestamp,
};
use std::ops::ControlFlow;

/// The file capabilities attribute, removed when a file's data or owner changes.
pub const CAPABILITY: &[u8] = b"security.capability";

/// The extents that one step of a truncation removes.
const STEP_EXTENTS: usize = 512;

/// The sizes between the steps are multiples of this where possible, so that they split no database page.
const STEP_ALIGNMENT: u64 = 64 << 10;

/// Truncates a file part of the way to `size`, if one command cannot get there. Returns whether it has.
pub fn approach(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    size: u64,
    kill_privileges: bool,
) -> Result<bool, FsError> {
    let is_large = |row: &InodeRow| {
        row.body == Body::Extents && row.extents > extents::AT_ONCE_MAX && size < row.size
    };
    let Some(mut row) = txn.row::<InodeRow>(inode)?.filter(is_large) else {
        return Ok(false);
    };
    let (map, most) = (extents::Map::of(inode, &row), extents::AT_ONCE_MAX as usize);
    let above = map.last_within(txn, size..row.size, most + 1)?;
    if above.len() <= most
        || !txn.is_bounded()?
        || map.last_within(txn, 0..size, most + 1)?.len() <= most
    {
        return Ok(false);
    }
    let exact = above[STEP_EXTENTS - 1].file_offset;
    let aligned = Some(exact - exact % STEP_ALIGNMENT).filter(|at| *at > above[most].file_offset);
    truncate(txn, now, inode, &mut row, aligned.unwrap_or(exact))?;
    drop_privileges(txn, inode, &mut row, kill_privileges)?;
    txn.put(inode, &row);
    Ok(true)
}

/// Sets a file's size. Counts as a truncation even if the size is unchanged (D7).
pub fn truncate(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    row: &mut InodeRow,
    size: u64,
) -> Result<(), FsError> {
    match row.kind {
        FileKind::File => {}
        FileKind::Directory => return Err(FsError::IsDirectory),
        _ => {
            return Err(FsError::Invalid(
                "only regular files can be truncated".to_owned(),
            ));
        }
    }
    if size > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    if size < row.size {
        trim(txn, now, inode, row, size)?;
    }
    row.size = size;
    row.truncations += 1;
    row.modify(txn.moment(now));
    Ok(())
}

/// Removes a file's data above `size`.
pub fn trim(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    row: &mut InodeRow,
    size: u64,
) -> Result<(), FsError> {
    let stored = row.stored;
    match row.body {
        Body::Empty => {}
        Body::Inline => {
            let bytes = inline::read(txn, inode)?;
            let keep = usize::try_from(size).map_or(bytes.len(), |size| size.min(bytes.len()));
            inline::set(txn, inode, row, bytes.slice(..keep));
        }
        Body::Extents => {
            let begins_anew = row.extents > extents::AT_ONCE_MAX
                && keep_in_new_generation(txn, inode, row, size)?;
            if !begins_anew {
                let above = FileRange {
                    start: size,
                    // A scan beyond the size would pass every row that earlier steps have just erased.
                    end: match row.extents > extents::AT_ONCE_MAX && txn.is_bounded()? {
                        true => row.size,
                        false => u64::MAX,
                    },
                };
                let removed = extents::remove(txn, inode, row, above)?;
                collect_garbage::note_unused(txn, now, extents::blocks_of(&removed))?;
            }
            if extents::has_none(txn, inode, row)? {
                row.body = Body::Empty;
                row.unsynced.clear();
            }
        }
    }
    extents::recount(txn, stored, row)?;
    Ok(())
}

/// Starts a new generation with the extents below `size` and queues the old one for trimming.
/// Returns `false` if too many extents would survive.
fn keep_in_new_generation(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    size: u64,
) -> Result<bool, Damage> {
    let below = FileRange::of(0, size);
    let mut kept: Vec<Extent> = Vec::new();
    let most = usize::try_from(extents::AT_ONCE_MAX).expect("32 bits");
    extents::Map::of(inode, row).overlapping(txn, below, |extent| {
        kept.extend(extent.clip(below));
        if kept.len() > most {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    if kept.len() > most {
        return Ok(false);
    }
    row.generation += 1;
    row.extents = 0;
    row.stored = 0;
    let map = extents::Map::of(inode, row);
    for extent in kept {
        txn.insert(map.at(extent.file_offset), &ExtentRow::from(&extent));
        txn.insert(extents::use_of(map, &extent), &UseRow { len: extent.len });
        row.extents += 1;
        row.stored += u64::from(extent.len);
    }
    txn.put(inode, &TrimRow);
    Ok(true)
}

/// Drops privileges after a change of data or owner. File capabilities are always removed. With
/// `kill`, set-user-id is cleared, and so is set-group-id if the group may execute.
pub fn drop_privileges(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    kill: bool,
) -> Result<(), Damage> {
    if kill {
        row.mode = without_privileges(row.mode);
    }
    if row.xattrs > 0 && txn.has::<XattrRow>((inode, CAPABILITY))? {
        txn.delete::<XattrRow>((inode, CAPABILITY));
        row.xattrs = row.xattrs.saturating_sub(1);
    }
    Ok(())
}
