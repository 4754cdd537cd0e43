//! Removes data from files: above a new size, or where a crash has lost bytes that were never synced.
//!
//! Trimming very many extents at once would block all other commands. Such a file starts a new
//! generation with the surviving extents instead. The old generation is removed in bounded steps
//! ([`crate::blocks::collect_garbage`]). If very many extents survive too, the file shrinks from its
//! end in steps. Each step is a whole truncation, so no hidden bytes remain that growth could expose.
//!
//! A file is truncated at its first lost byte, as if the crash had preceded that write. Synced
//! bytes beyond that point must survive (D3). In that case the lost range becomes a hole, as it
//! does under a later writer that still has the file open.

use crate::{
    blocks::{
        collect_garbage,
        extents::{self, AT_ONCE_MAX, Map},
        inline,
        uses::{USES_MAX, Use, page, replace_old, uses, whole},
    },
    tables::{
        damage::Damage,
        rows::{
            BlockRow, Body, ExtentRow, InodeRow, OpenRow, OutboxRow, TrimRow, UseId, UseRow,
            XattrRow,
        },
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{FILE_BYTES_MAX, FileKind, without_privileges},
    error::FsError,
    extent::{Extent, FileRange},
    id::{BlockId, InodeId, SessionId},
    time::Timestamp,
};
use std::{collections::BTreeMap, ops::ControlFlow};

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
    let is_large =
        |row: &InodeRow| row.body == Body::Extents && row.extents > AT_ONCE_MAX && size < row.size;
    let Some(mut row) = txn.row::<InodeRow>(inode)?.filter(is_large) else {
        return Ok(false);
    };
    let (map, most) = (Map::of(inode, &row), AT_ONCE_MAX as usize);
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
            let begins_anew =
                row.extents > AT_ONCE_MAX && keep_in_new_generation(txn, inode, row, size)?;
            if !begins_anew {
                let above = FileRange {
                    start: size,
                    // A scan beyond the size would pass every row that earlier steps have just erased.
                    end: match row.extents > AT_ONCE_MAX && txn.is_bounded()? {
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
    let most = usize::try_from(AT_ONCE_MAX).expect("32 bits");
    Map::of(inode, row).overlapping(txn, below, |extent| {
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
    let map = Map::of(inode, row);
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

/// The lost extents that one step removes, and the extents that it reads of each file.
const STEP: usize = AT_ONCE_MAX as usize;

/// The parts of an extent below and above a length of its block.
fn split(extent: &Extent, length: u32) -> (Option<Extent>, Option<Extent>) {
    let end = extent.file_offset + u64::from(length.saturating_sub(extent.block_offset));
    let rest = FileRange {
        start: end,
        end: u64::MAX,
    };
    (extent.clip(FileRange::of(0, end)), extent.clip(rest))
}

/// Removes some of the bytes of `block` at or above `length`, from the reference `from` on. Returns the
/// reference at which the next step begins, if one is needed.
pub fn step(
    txn: &mut Txn<'_>,
    now: Timestamp,
    (block, from): (BlockId, Option<UseId>),
    length: u32,
) -> Result<Option<UseId>, FsError> {
    let is_lost = |one: &&Use| one.extent.block_end() > length;
    let found = page(txn, whole(block), from, USES_MAX)?;
    let (first, end) = (
        found.iter().find(is_lost).map(Use::id),
        found.get(USES_MAX - 1).map(Use::id),
    );
    if first.is_none() {
        return Ok(end);
    }
    let mut lost: BTreeMap<(InodeId, u32), Vec<Extent>> = BTreeMap::new();
    for one in found
        .iter()
        .filter(is_lost)
        .filter(|one| one.until.is_none())
    {
        lost.entry((one.map.inode, one.map.generation))
            .or_default()
            .push(one.extent);
    }
    // A step that has changed nothing must not be repeated: its rows contradict each other.
    let mut read = 0;
    for ((inode, generation), mut whole) in lost {
        if txn.is_spent()? || read > 16 * STEP && txn.changed() > 0 {
            return Ok(first);
        }
        whole.sort_unstable_by_key(|extent| std::cmp::Reverse(extent.file_offset));
        let mut has_more = whole.len() > STEP;
        whole.truncate(STEP);
        match txn.row::<InodeRow>(inode)? {
            Some(row) if row.generation == generation && !row.is_gone() => {
                read += STEP.min(row.extents as usize);
                let parts = Vec::from_iter(whole.iter().filter_map(|one| split(one, length).1));
                has_more |= !cut_file(txn, now, inode, row, &parts)?;
            }
            Some(_) | None => whole
                .iter()
                .for_each(|one| extents::erase(txn, Map { inode, generation }, one)),
        }
        if has_more && txn.changed() > 0 {
            return Ok(first);
        }
    }
    // The versions just saved, and the parts that a truncation has moved to a new generation.
    let again = page(txn, whole(block), first, USES_MAX)?;
    for one in again.iter().filter(is_lost) {
        if txn.is_spent()? || one.until.is_none() && txn.changed() > 0 {
            return Ok(first);
        }
        replace_old(txn, one, split(&one.extent, length).0.as_slice())?;
    }
    Ok(again.get(USES_MAX - 1).map(|last| end.unwrap_or(last.id())))
}

/// Like all [`step`]s at once, for the entries of earlier releases.
pub fn above(
    txn: &mut Txn<'_>,
    now: Timestamp,
    block: BlockId,
    length: u32,
) -> Result<(), FsError> {
    let mut lost: BTreeMap<(InodeId, u32), Vec<Extent>> = BTreeMap::new();
    let split = |extent: &Extent| split(extent, length);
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

/// Returns `false` if it has only shortened the file towards the lost parts.
fn cut_file(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    mut row: InodeRow,
    parts: &[Extent],
) -> Result<bool, FsError> {
    let stored = row.stored;
    let mut lost = Vec::new();
    for part in parts {
        lost.extend(extents::in_place(txn, Map::of(inode, &row), part)?);
    }
    // A reverse row that contradicts the file's extents must not truncate the file.
    let Some(first) = lost.iter().map(|part| part.file_offset).min() else {
        return Ok(true);
    };
    let writer = txn
        .row::<BlockRow>(lost[0].block)?
        .map(|block| block.session);
    let mut retained = None;
    if row.extents > AT_ONCE_MAX && row.body == Body::Extents && txn.is_bounded()? {
        // The last extents decide, and the file's unsynced blocks show its other writers.
        let tail = Map::of(inode, &row).last_within(txn, 0..row.size, STEP)?;
        let (end, mut has_writer) = retained_end(txn, inode, &tail, writer)?;
        for (block, _) in &row.unsynced {
            has_writer |= has_other_writer(txn, inode, txn.row(*block)?.as_ref(), writer)?;
        }
        let reached = tail.get(STEP - 1).map_or(0, |extent| extent.file_offset);
        if !has_writer && end == 0 && reached > first {
            truncate(txn, now, inode, &mut row, reached)?;
            txn.put(inode, &row);
            return Ok(false);
        }
        retained = Some((end, has_writer));
    }
    for part in &lost {
        extents::remove(txn, inode, &mut row, part.range())?;
    }
    extents::recount(txn, stored, &row)?;
    let (end, has_writer) = match retained {
        Some(retained) => retained,
        None => {
            let all = Map::of(inode, &row).last_within(txn, 0..u64::MAX, usize::MAX)?;
            retained_end(txn, inode, &all, writer)?
        }
    };
    let size = if has_writer {
        row.size
    } else {
        first.max(end).min(row.size)
    };
    trim(txn, now, inode, &mut row, size)?;
    row.size = size;
    row.truncations += u32::from(!has_writer);
    row.modify(txn.moment(now));
    if row.body == Body::Extents && extents::has_none(txn, inode, &row)? {
        row.body = Body::Empty;
    }
    txn.put(inode, &row);
    Ok(true)
}

/// Whether another session than the `lost` one has written a block, and holds the file open.
fn has_other_writer(
    txn: &Txn<'_>,
    inode: InodeId,
    block: Option<&BlockRow>,
    lost: Option<SessionId>,
) -> Result<bool, FsError> {
    let Some(other) = block
        .map(|row| row.session)
        .filter(|one| Some(*one) != lost)
    else {
        return Ok(false);
    };
    // Earlier builds truncate, and no session has an outbox beside them.
    Ok(txn.has::<OutboxRow>(other)? && txn.has::<OpenRow>((other, inode))?)
}

/// The end of the last byte of `extents` that is known to be synced. Also returns whether another session
/// than the `lost` one has written the file and still holds it open.
fn retained_end(
    txn: &Txn<'_>,
    inode: InodeId,
    extents: &[Extent],
    lost: Option<SessionId>,
) -> Result<(u64, bool), FsError> {
    let (mut end, mut has_writer) = (0, false);
    let mut synced: BTreeMap<BlockId, u32> = BTreeMap::new();
    for extent in extents {
        let upto = match synced.entry(extent.block) {
            std::collections::btree_map::Entry::Occupied(known) => *known.get(),
            std::collections::btree_map::Entry::Vacant(unknown) => {
                let row = txn.row::<BlockRow>(extent.block)?;
                has_writer |= has_other_writer(txn, inode, row.as_ref(), lost)?;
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
