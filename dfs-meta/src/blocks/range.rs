//! Changes a range of a file without moving data: clones it (reflink), punches a hole, or extends the file.
//!
//! A running command blocks all others, so each handles a bounded number of extents from the start of the
//! range. It returns how far it got.
//!
//! Each clone has its own reverse row. A block therefore lives as long as any extent references it,
//! regardless of its writer or whether it is open. Garbage collection, the minimum seal length and the
//! removal of lost bytes all rely on these rows.
//!
//! D3 applies twice to a clone. As in a commit, unsynced bytes never replace synced bytes. Also, only the
//! session that wrote unsynced bytes may clone them, because no other session can sync them.
//!
//! A punch does not count as a truncation under D7, because clipping a concurrent commit would lose appended
//! bytes. Such a commit cannot restore punched data either. If it has extents, they reference only new bytes,
//! so it acts as a later write. If it carries existing bytes, it is conditional on the data version, which
//! every punch advances.

use crate::{
    blocks::{
        collect_garbage, commit,
        extents::{self, AT_ONCE_MAX, Map},
        inline, truncate,
    },
    policy::blocks::want,
    tables::{
        damage::Damage,
        rows::{BlockRow, Body, InodeRow},
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FILE_BYTES_MAX},
    change::{Changed, RangeMode},
    error::FsError,
    extent::{Extent, FileRange, INLINE_BYTES_MAX},
    id::{BlockId, InodeId, SessionId},
    time::Timestamp,
};
use std::{collections::BTreeMap, ops::ControlFlow};

/// Returns the offset in `range` at which one command reaches its extent limit. For a non-empty
/// range this lies beyond the start.
fn reach(read: &impl Rows, map: Map, range: FileRange) -> Result<u64, Damage> {
    let mut reach = range.end;
    let mut extents = 0;
    map.overlapping(read, range, |extent| {
        if extents == AT_ONCE_MAX {
            reach = extent.file_offset;
            return ControlFlow::Break(());
        }
        extents += 1;
        ControlFlow::Continue(())
    })?;
    Ok(reach)
}

/// The source and destination of a clone.
#[derive(Clone, Copy, Debug)]
pub struct CloneRequest {
    /// The source file.
    pub source: InodeId,
    /// The source offset.
    pub from: u64,
    /// The destination file.
    pub inode: InodeId,
    /// The destination offset.
    pub at: u64,
    /// The maximum number of bytes.
    pub len: u64,
    /// Whether set-user-id and set-group-id bits are to be cleared.
    pub kill_privileges: bool,
}

/// Clones a range, up to the extent limit of one command.
pub fn clone(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    request: CloneRequest,
) -> Result<Changed, FsError> {
    let CloneRequest {
        source: source_inode,
        inode,
        ..
    } = request;
    let mut row = commit::row_of(txn, inode)?;
    let source = commit::row_of(txn, source_inode)?;
    let len = request.len.min(source.size.saturating_sub(request.from));
    let from = FileRange::of(request.from, len);
    let to = FileRange::of(request.at, len);
    if source_inode == inode && !from.overlap(to).is_empty() {
        return Err(FsError::Invalid("the ranges overlap".to_owned()));
    }
    if to.end > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    if len == 0 {
        return Ok(Changed::Cloned {
            attr: row.attr(inode),
            bytes: 0,
            unsynced: Vec::new(),
        });
    }
    let stored = row.stored;
    let (bytes, unsynced) = if source.body == Body::Inline && from.start < source.stored {
        copy_inline(txn, (source_inode, from), (inode, &mut row, to))?;
        (len, Vec::new())
    } else {
        let source = (source_inode, &source, from);
        share(txn, now, session, source, (inode, &mut row, to))?
    };
    row.size = row.size.max(to.start + bytes);
    truncate::drop_privileges(txn, inode, &mut row, request.kill_privileges)?;
    row.modify(txn.moment(now));
    extents::recount(txn, stored, &row)?;
    txn.put(inode, &row);
    Ok(Changed::Cloned {
        attr: row.attr(inode),
        bytes,
        unsynced,
    })
}

/// Copies inline data, provided that it fits inline in the destination.
fn copy_inline(
    txn: &mut Txn<'_>,
    (source, from): (InodeId, FileRange),
    (inode, row, to): (InodeId, &mut InodeRow, FileRange),
) -> Result<(), FsError> {
    let max = u64::from(INLINE_BYTES_MAX);
    if row.body == Body::Extents || row.size.max(to.end) > max {
        return Err(FsError::Inline(source));
    }
    let within = |offset: u64| usize::try_from(offset).expect("below the length of inline bytes");
    let there = inline::read(txn, source)?;
    let end = within(from.end.min(there.len() as u64));
    let mut bytes = there[within(from.start).min(end)..end].to_vec();
    bytes.resize(within(to.len()), 0);
    let at = u32::try_from(to.start).expect("checked against the limit");
    inline::write(txn, inode, row, at, &Bytes::from(bytes))
}

/// Points a prefix of `to` at the extents and holes of `from`. Returns the length cloned and the
/// block ends of its unsynced bytes.
fn share(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    (source, source_row, from): (InodeId, &InodeRow, FileRange),
    (inode, row, to): (InodeId, &mut InodeRow, FileRange),
) -> Result<(u64, Vec<(BlockId, u32)>), FsError> {
    let source = Map::of(source, source_row);
    let from_extents = source_row.body == Body::Extents;
    let mut len = to.len();
    if from_extents {
        len = len.min(reach(txn, source, from)? - from.start);
    }
    if row.body == Body::Extents {
        len = len.min(reach(txn, Map::of(inode, row), to)? - to.start);
    }
    let (from, to) = (FileRange::of(from.start, len), FileRange::of(to.start, len));
    if row.body == Body::Inline && (to.start > 0 || to.end < row.stored) {
        return Err(FsError::Inline(inode));
    }
    let mut cloned: Vec<Extent> = Vec::new();
    if from_extents {
        source.overlapping(txn, from, |extent| {
            let part = extent.clip(from);
            cloned.extend(part.map(|part| part.at_other_place(from.start, to.start)));
            ControlFlow::Continue(())
        })?;
    }
    let unsynced = unsynced(txn, session, inode, row, &cloned)?;
    if row.body == Body::Inline {
        inline::set(txn, inode, row, Bytes::new());
    }
    let removed = extents::remove(txn, inode, row, to)?;
    for block in extents::blocks_of(&cloned) {
        want(txn, block, row.policy)?;
    }
    for extent in cloned {
        extents::insert(txn, inode, row, extent)?;
    }
    if row.extents == 0 {
        row.body = Body::Empty;
        row.unsynced.clear();
    } else {
        row.body = Body::Extents;
        let waiting = extents::unsynced(txn, &row.unsynced)?;
        row.unsynced = commit::ends_of(&unsynced, &waiting);
    }
    // This must follow the inserts: the clone may reference the blocks just removed.
    collect_garbage::note_unused(txn, now, extents::blocks_of(&removed))?;
    Ok((len, commit::ends_of(&unsynced, &[])))
}

/// Returns the unsynced parts of these extents, or fails if D3 forbids cloning them into the file.
fn unsynced(
    txn: &Txn<'_>,
    session: SessionId,
    inode: InodeId,
    row: &InodeRow,
    cloned: &[Extent],
) -> Result<Vec<Extent>, FsError> {
    let mut blocks: BTreeMap<BlockId, BlockRow> = BTreeMap::new();
    for block in extents::blocks_of(cloned) {
        let row = txn.row::<BlockRow>(block)?.ok_or_else(|| {
            FsError::Contradictory(format!("block {block} is referenced but does not exist"))
        })?;
        blocks.insert(block, row);
    }
    let above = |extent: &Extent| extent.above(blocks[&extent.block].synced);
    let unsynced: Vec<Extent> = cloned.iter().filter_map(above).collect();
    let of_others = unsynced
        .iter()
        .any(|extent| blocks[&extent.block].session != session);
    if of_others || commit::replaces_synced(txn, inode, row, &unsynced)? {
        return Err(FsError::SyncFirst(commit::ends_of(&unsynced, &[])));
    }
    Ok(unsynced)
}

/// Applies `mode` to a range, up to the extent limit of one command, and returns the offset
/// reached. Synced bytes are dropped at once, because the caller asked for that (D3).
pub fn fallocate(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    range: FileRange,
    mode: RangeMode,
    kill_privileges: bool,
) -> Result<(Attr, u64), FsError> {
    let mut row = commit::row_of(txn, inode)?;
    if range.is_empty() {
        return Err(FsError::Invalid("the range is empty".to_owned()));
    }
    if range.end > FILE_BYTES_MAX {
        return Err(FsError::FileTooLarge);
    }
    let until = match mode {
        RangeMode::Extend => range.end,
        RangeMode::Punch | RangeMode::Zero => punch(txn, now, inode, &mut row, range)?,
    };
    let grown = mode != RangeMode::Punch && until == range.end && row.size < range.end;
    if grown {
        row.size = range.end;
    }
    truncate::drop_privileges(txn, inode, &mut row, kill_privileges)?;
    match mode {
        RangeMode::Extend if !grown => row.touch(txn.moment(now)),
        RangeMode::Extend | RangeMode::Punch | RangeMode::Zero => row.modify(txn.moment(now)),
    }
    txn.put(inode, &row);
    Ok((row.attr(inode), until))
}

/// Removes a prefix of `range` from a file, up to the extent limit of one command.
fn punch(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    row: &mut InodeRow,
    range: FileRange,
) -> Result<u64, FsError> {
    let stored = row.stored;
    let until = match row.body {
        Body::Empty => range.end,
        Body::Inline => {
            let bytes = inline::read(txn, inode)?;
            inline::set(txn, inode, row, zeroed(&bytes, range));
            range.end
        }
        Body::Extents => {
            let end = reach(txn, Map::of(inode, row), range)?;
            let part = FileRange { end, ..range };
            let removed = extents::remove(txn, inode, row, part)?;
            collect_garbage::note_unused(txn, now, extents::blocks_of(&removed))?;
            if extents::has_none(txn, inode, row)? {
                row.body = Body::Empty;
                row.unsynced.clear();
            }
            end
        }
    };
    extents::recount(txn, stored, row)?;
    Ok(until)
}

/// Returns the inline data with `range` zeroed. A zeroed tail is dropped, as it need not be stored.
fn zeroed(bytes: &Bytes, range: FileRange) -> Bytes {
    let len = bytes.len();
    let within = |offset: u64| usize::try_from(offset).map_or(len, |offset| offset.min(len));
    let (start, end) = (within(range.start), within(range.end));
    if end == len {
        return bytes.slice(..start);
    }
    let mut bytes = bytes.to_vec();
    bytes[start..end].fill(0);
    bytes.into()
}
