//! Commits writes: atomically points files at bytes that minions have acknowledged.
//!
//! These invariants are checked here:
//! - D3: unsynced bytes never replace synced bytes.
//! - D6: a session references only its own blocks, within their lengths.
//! - D7: a commit never shrinks a file, and a commit older than a truncation is clipped by it.
//!
//! An error drops the transaction, so nothing changes.

use crate::{
    blocks::{collect_garbage, extents, inline},
    quota::account::Growth,
    tables::{
        rows::{BlockRow, BlockState, Body, InodeRow, Wants},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{Attr, FILE_BYTES_MAX, FileKind},
    change::{CommitBytes, FileCommit},
    error::FsError,
    extent::{BLOCK_BYTES_MAX, Extent, FileRange},
    id::{BlockId, InodeId, SessionId},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

/// The whole extents that a commit replaces atomically: 16 MiB of pages.
const REPLACED_MAX: u32 = 4096;

/// Records how far a session's blocks are synced on every replica. Skips blocks that no longer
/// exist or belong to another session.
pub fn note_synced(
    txn: &mut Txn<'_>,
    session: SessionId,
    synced: &[(BlockId, u32)],
) -> Result<(), FsError> {
    for &(block, length) in synced {
        let Some(mut row) = txn.row::<BlockRow>(block)? else {
            continue;
        };
        let length = length.min(row.sealed().unwrap_or(BLOCK_BYTES_MAX));
        if row.session == session && row.synced < length {
            row.synced = length;
            txn.put(block, &row);
        }
    }
    Ok(())
}

/// Commits new bytes of one file. `gone` collects the block and length of each lost reference.
pub fn file(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    commit: &FileCommit,
    gone: &mut Vec<(BlockId, u32)>,
    growth: Growth,
) -> Result<Attr, FsError> {
    let inode = commit.inode;
    let mut row = row_of(txn, inode)?;
    if commit.truncations > row.truncations {
        return Err(FsError::Invalid(
            "the commit's truncation count is ahead of the file's".to_owned(),
        ));
    }
    let stored = row.stored;
    match &commit.bytes {
        CommitBytes::Inline {
            offset,
            bytes,
            data_version,
        } => {
            check_data_version(inode, &row, *data_version)?;
            inline::write(txn, inode, &mut row, *offset, bytes)?;
        }
        CommitBytes::Extents {
            extents,
            from_inline,
        } => {
            match (row.body, from_inline) {
                (_, Some(version)) => check_data_version(inode, &row, *version)?,
                // The client is unaware of the inline data, which this commit would lose.
                (Body::Inline, None) => return Err(moved(inode, &row, 0)),
                (Body::Empty | Body::Extents, None) => {}
            }
            let mut extents = extents.clone();
            if commit.truncations < row.truncations {
                let now_there = FileRange::of(0, row.size);
                extents = extents.iter().filter_map(|e| clip(e, now_there)).collect();
            }
            gone.extend(point(txn, session, inode, &mut row, &extents)?);
        }
    }
    crate::blocks::truncate::drop_privileges(txn, inode, &mut row, commit.kill_privileges)?;
    // The client's estimate of the master's time may be ahead.
    row.modify(txn.moment(commit.mtime.min(now)));
    extents::recount_as(txn, stored, &row, growth)?;
    txn.put(inode, &row);
    Ok(row.attr(inode))
}

/// Loads the row of a live regular file for a data change.
pub fn row_of(txn: &Txn<'_>, inode: InodeId) -> Result<InodeRow, FsError> {
    let row = match txn.row::<InodeRow>(inode)? {
        Some(row) if row.links > 0 || row.opens > 0 => row,
        Some(_) | None => return Err(FsError::Stale(inode)),
    };
    match row.kind {
        FileKind::File => Ok(row),
        _ => Err(FsError::Invalid("only regular files hold data".to_owned())),
    }
}

/// Commits bytes of several files. Returns their attributes in the same order.
pub fn commit(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    files: &[FileCommit],
    synced: &[(BlockId, u32)],
    growth: Growth,
) -> Result<Vec<Attr>, FsError> {
    note_synced(txn, session, synced)?;
    let mut inodes: Vec<InodeId> = files.iter().map(|file| file.inode).collect();
    inodes.sort_unstable();
    if inodes.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(FsError::Invalid(
            "a file appears twice in one commit".to_owned(),
        ));
    }
    let mut gone = Vec::new();
    let attrs = files
        .iter()
        .map(|commit| file(txn, now, session, commit, &mut gone, growth))
        .collect::<Result<Vec<Attr>, FsError>>()?;
    collect_garbage::note_lost(txn, now, gone)?;
    Ok(attrs)
}

/// Commits the first bytes of a write that replaces too many extents for one command. Returns whether
/// it has. The last step applies the whole commit, so repeated steps cannot reorder its extents.
pub fn approach(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    files: &[FileCommit],
    synced: &[(BlockId, u32)],
    growth: Growth,
) -> Result<bool, FsError> {
    for whole in files {
        let CommitBytes::Extents {
            extents,
            from_inline: None,
        } = &whole.bytes
        else {
            continue;
        };
        let row = txn.row::<InodeRow>(whole.inode)?;
        if let Some(before) = row.filter(|row| row.extents > REPLACED_MAX)
            && txn.is_bounded()?
            && let Some(first) = first_step(txn, (whole.inode, &before), extents)?
        {
            own_blocks(txn, session, extents)?;
            let bytes = CommitBytes::Extents {
                extents: first,
                from_inline: None,
            };
            commit(
                txn,
                now,
                session,
                &[FileCommit { bytes, ..*whole }],
                synced,
                growth,
            )?;
            // A late change takes the commit's time as proof that all its bytes have arrived (W6).
            let mut row = row_of(txn, whole.inode)?;
            (row.mtime, row.ctime) = (before.mtime, before.ctime);
            txn.put(whole.inode, &row);
            return Ok(true);
        }
    }
    Ok(false)
}

/// The beginning of `extents`, if all of them would replace too many others.
fn first_step(
    txn: &Txn<'_>,
    (inode, row): (InodeId, &InodeRow),
    extents: &[Extent],
) -> Result<Option<Vec<Extent>>, FsError> {
    // The extents of earlier steps do not count, so that each step advances.
    let origin = |one: &Extent| {
        (
            one.block,
            one.file_offset.wrapping_sub(one.block_offset.into()),
        )
    };
    let own = BTreeSet::from_iter(extents.iter().map(origin));
    let (map, mut replaced, mut step_end) = (extents::Map::of(inode, row), 0, (0, 0));
    for (at, extent) in extents.iter().enumerate() {
        let range = extent.range().overlap(FileRange::of(0, row.size));
        map.overlapping(txn, range, |old| {
            if old.clip(range) == Some(old) && !own.contains(&origin(&old)) {
                replaced += 1;
                if replaced == extents::AT_ONCE_MAX {
                    step_end = (at, old.range().end);
                }
            }
            match replaced > REPLACED_MAX {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        })?;
        if replaced > REPLACED_MAX {
            let (last, end) = step_end;
            let part = clip(&extents[last], FileRange::of(0, end));
            return Ok(Some(extents[..last].iter().copied().chain(part).collect()));
        }
    }
    Ok(None)
}

fn clip(extent: &Extent, range: FileRange) -> Option<Extent> {
    // Pass empty or overflowing extents on, so that validation rejects them.
    if extent.len == 0 || extent.block_offset.checked_add(extent.len).is_none() {
        return Some(*extent);
    }
    extent.clip(range)
}

fn moved(inode: InodeId, row: &InodeRow, expected: u64) -> FsError {
    FsError::ContentMoved {
        inode,
        expected,
        now: row.data_version,
    }
}

fn check_data_version(inode: InodeId, row: &InodeRow, expected: u64) -> Result<(), FsError> {
    if row.data_version == expected {
        Ok(())
    } else {
        Err(moved(inode, row, expected))
    }
}

/// Loads the blocks that `extents` reference, and checks that the session may use these bytes (D6).
fn own_blocks(
    txn: &Txn<'_>,
    session: SessionId,
    extents: &[Extent],
) -> Result<BTreeMap<BlockId, BlockRow>, FsError> {
    let mut blocks = BTreeMap::new();
    for extent in extents {
        let block = extent.block;
        let block_end = extent.block_offset.checked_add(extent.len);
        let Some(block_end) = block_end.filter(|end| *end <= BLOCK_BYTES_MAX && extent.len > 0)
        else {
            return Err(FsError::Invalid(format!(
                "{extent:?} is not a valid extent"
            )));
        };
        if extent.range().end > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge);
        }
        if let std::collections::btree_map::Entry::Vacant(entry) = blocks.entry(block) {
            match txn.row::<BlockRow>(block)? {
                // Reject a punched block: its uncommitted bytes may be punched next. The writer
                // resends them.
                Some(row)
                    if row.session == session
                        && row.state != BlockState::Collecting
                        && row.punched == 0 =>
                {
                    entry.insert(row);
                }
                Some(_) | None => return Err(FsError::NotYourBlock(block)),
            }
        }
        match blocks[&block].sealed() {
            Some(length) if block_end > length => {
                return Err(FsError::BlockSealed { block, length });
            }
            Some(_) | None => {}
        }
    }
    Ok(blocks)
}

/// Inserts `extents` into a file's map; later ones overwrite earlier ones. Returns the block and
/// length of each lost reference.
fn point(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    row: &mut InodeRow,
    extents: &[Extent],
) -> Result<Vec<(BlockId, u32)>, FsError> {
    let blocks = own_blocks(txn, session, extents)?;
    let unsynced: Vec<Extent> = extents
        .iter()
        .filter(|extent| !blocks[&extent.block].has_synced(extent.block_end()))
        .copied()
        .collect();
    if replaces_synced(txn, inode, row, &unsynced)? {
        return Err(FsError::SyncFirst(ends_of(&unsynced, &[])));
    }
    if extents.is_empty() {
        return Ok(Vec::new());
    }
    if row.body == Body::Inline {
        if !covers(extents, row.stored) {
            return Err(FsError::Invalid(
                "the extents do not carry all of the inline bytes".to_owned(),
            ));
        }
        inline::set(txn, inode, row, bytes::Bytes::new());
    }
    let mut removed = Vec::new();
    for extent in extents {
        removed.extend(extents::remove(txn, inode, row, extent.range())?);
        extents::insert(txn, inode, row, *extent)?;
        row.size = row.size.max(extent.range().end);
    }
    let wants = Wants::of(row.policy);
    for (id, mut block) in blocks {
        if block.want(wants) {
            txn.put(id, &block);
        }
    }
    row.body = Body::Extents;
    let waiting = extents::unsynced(txn, &row.unsynced)?;
    row.unsynced = ends_of(&unsynced, &waiting);
    Ok(removed.iter().map(|one| (one.block, one.len)).collect())
}

/// Whether putting `unsynced` into the map would replace bytes that are synced (D3).
pub fn replaces_synced(
    txn: &Txn<'_>,
    inode: InodeId,
    row: &InodeRow,
    unsynced: &[Extent],
) -> Result<bool, FsError> {
    if unsynced.is_empty() {
        return Ok(false);
    }
    match row.body {
        Body::Empty => return Ok(false),
        // Inline data is in the log, so it counts as synced.
        Body::Inline => return Ok(true),
        Body::Extents => {}
    }
    let map = extents::Map::of(inode, row);
    for extent in unsynced {
        let mut old = Vec::new();
        map.overlapping(txn, extent.range(), |other| {
            old.extend(other.clip(extent.range()));
            ControlFlow::Continue(())
        })?;
        for part in old {
            let block = txn.row::<BlockRow>(part.block)?;
            if block.is_some_and(|block| part.block_offset < block.synced) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns the length to which each block must be synced to cover `extents` and `others`.
pub fn ends_of(extents: &[Extent], others: &[(BlockId, u32)]) -> Vec<(BlockId, u32)> {
    let mut ends: BTreeMap<BlockId, u32> = others.iter().copied().collect();
    for extent in extents {
        let end = ends.entry(extent.block).or_default();
        *end = extent.block_end().max(*end);
    }
    ends.into_iter().collect()
}

/// Whether the extents together cover `[0, len)`.
pub(crate) fn covers(extents: &[Extent], len: u64) -> bool {
    let mut ranges: Vec<FileRange> = extents.iter().map(Extent::range).collect();
    ranges.sort_unstable_by_key(|range| range.start);
    let mut covered = 0;
    for range in ranges {
        if range.start <= covered {
            covered = covered.max(range.end);
        }
    }
    covered >= len
}
