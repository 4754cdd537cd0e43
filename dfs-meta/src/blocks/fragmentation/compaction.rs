//! Block compaction: finds a block's live bytes and repoints files at their copy in a new block.

use super::policy::Range;
use crate::{
    blocks::{
        collect_garbage,
        extents::{self, Map},
        retained, seal, space,
        uses::{Use, page, reach, replace_old, replace_present, uses, whole},
    },
    policy::blocks::want,
    tables::{
        damage::Damage,
        level::{self, Level},
        rows::{BlockRow, InodeRow, RunningRow, SnapshotsRow, UndoRow, UseId, Wants},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    extent::Extent,
    id::{BlockId, InodeId, MinionId, SessionId},
    minion::BlockRange,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The references that one step of a swap reads: those of two blocks of pages.
const SWAP_SCANNED_MAX: usize = 32_768;

/// A range that was copied into a new block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Move {
    /// The source range.
    pub from: BlockRange,
    /// The offset in the new block.
    pub at: u32,
}

/// Computes the new offsets of `sources` when they are copied back to back.
pub fn moves(sources: &[BlockRange]) -> Vec<Move> {
    let mut at = 0;
    let place = |from: &BlockRange| {
        let placed = Move { from: *from, at };
        at += from.bytes();
        placed
    };
    sources.iter().map(place).collect()
}

/// Returns the live ranges of a block, each byte once. They are in file order, so that scattered
/// writes become contiguous. Bytes that only snapshots use come last, in the order of their expiry.
/// If extents share bytes, the ranges are in block order instead.
pub fn alive(read: &impl Rows, block: BlockId) -> Result<Vec<BlockRange>, Damage> {
    let mut uses = uses(read, block)?;
    let shared = |two: &[Use]| two[0].extent.block_end() > two[1].extent.block_offset;
    let part = |(start, end): &Range| BlockRange {
        block,
        start: *start,
        end: *end,
    };
    if uses.windows(2).any(shared) {
        let live = space::live_ranges(read, block, &mut 0)?;
        return Ok(live.iter().map(part).collect());
    }
    uses.sort_unstable_by_key(|Use { map, extent, until }| {
        (*until, map.inode, map.generation, extent.file_offset)
    });
    let mut alive: Vec<BlockRange> = Vec::with_capacity(uses.len());
    for Use { extent, .. } in uses {
        match alive.last_mut() {
            Some(last) if last.end == extent.block_offset => last.end = extent.block_end(),
            _ => alive.push(part(&(extent.block_offset, extent.block_end()))),
        }
    }
    Ok(alive)
}

/// Begins a compaction by allocating the new block.
pub fn begin(
    txn: &mut Txn<'_>,
    session: SessionId,
    block: BlockId,
    replicas: &[MinionId],
    wants: Wants,
) -> Result<(), FsError> {
    seal::allocate(txn, session, block, replicas, wants).map(drop)
}

/// Seals the new block once the copy is complete.
pub fn end(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    block: BlockId,
    length: u32,
) -> Result<(), FsError> {
    seal::by_writer(txn, now, session, block, length)
}

/// Repoints extents from the moved bytes to block `to`, which must be whole on every replica.
/// Returns the changed files. A `step` begins at its reference, and also returns that of the next one.
///
/// Sizes and times are unchanged. Data versions advance, because clients cache layouts by them.
pub fn swap(
    txn: &mut Txn<'_>,
    now: Timestamp,
    to: BlockId,
    moves: &[Move],
    step: Option<Option<UseId>>,
) -> Result<(Vec<InodeId>, Option<UseId>), FsError> {
    let target = txn.row::<BlockRow>(to)?;
    let length = target
        .filter(BlockRow::is_settled)
        .and_then(|row| row.sealed());
    let Some(length) = length else {
        return Err(FsError::NotYourBlock(to));
    };
    let mut by_block: BTreeMap<BlockId, BTreeMap<u32, Move>> = BTreeMap::new();
    for moved in moves {
        if moved.from.start >= moved.from.end || moved.at + moved.from.bytes() > length {
            return Err(FsError::Invalid(format!("{moved:?} is not in block {to}")));
        }
        let of_block = by_block.entry(moved.from.block).or_default();
        of_block.insert(moved.from.start, *moved);
    }
    let (history, from) = (joinable_history(txn)?, step.flatten());
    let (mut changed, mut next) = (BTreeSet::new(), None);
    let mut left = step.map_or(usize::MAX, |_| SWAP_SCANNED_MAX);
    'windows: for window in windows(txn, &by_block, from)? {
        let moves = &by_block[&window.block];
        for one in page(txn, window, from, left)? {
            left -= 1;
            if step.is_some() && (left == 0 || txn.is_spent()?) {
                next = Some(one.id());
                break 'windows;
            }
            let parts = moved_parts(to, &one.extent, moves);
            if parts.is_empty() {
                continue;
            }
            if one.until.is_some() {
                replace_old(txn, &one, &with_copies(one.extent, &parts))?;
            } else if point(txn, history.as_ref(), one.map, &parts)? {
                changed.insert(one.map.inode);
            }
        }
    }
    retained::note_moved(txn, now, by_block.keys().copied())?;
    let moved = moves.iter().map(|one| (one.from.block, one.from.bytes()));
    collect_garbage::note_lost(txn, now, moved.collect())?;
    // Bytes that lost their last reference during the copy are garbage in the new block too.
    collect_garbage::note_unused(txn, now, vec![to])?;
    Ok((changed.into_iter().collect(), next))
}

/// The snapshots, unless no extents may join now. An undo resumes a large file after an extent's offset,
/// which a join could pass over.
pub(super) fn joinable_history(txn: &Txn<'_>) -> Result<Option<SnapshotsRow>, Damage> {
    let is_undoing = txn
        .row::<UndoRow>(())?
        .is_some_and(|undo| undo.is_running())
        || txn
            .row::<RunningRow>(())?
            .is_some_and(|all| all.0.values().any(|one| one.partial.is_some()));
    let history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
    Ok((!is_undoing).then_some(history))
}

/// The parts of the blocks in which the references to the moved bytes begin, from the reference `from` on.
/// A gather takes a few pages from each of many blocks, and must not read all their references.
fn windows(
    txn: &Txn<'_>,
    by_block: &BTreeMap<BlockId, BTreeMap<u32, Move>>,
    from: Option<UseId>,
) -> Result<Vec<BlockRange>, Damage> {
    let (mut all, mut left) = (Vec::<BlockRange>::new(), SWAP_SCANNED_MAX);
    let is_narrow = level::has(txn, Level::GATHERING)?;
    for (&block, moves) in by_block.range(from.map_or(BlockId(0), |from| from.block)..) {
        if !is_narrow {
            all.push(whole(block));
            continue;
        }
        let resumed = from.filter(|from| from.block == block);
        let mut floor = resumed.map_or(0, |from| from.block_offset);
        for moved in moves.values() {
            if moved.from.end <= floor {
                continue;
            }
            let start = reach(txn, moved.from, floor, &mut left)?.max(floor);
            floor = moved.from.end;
            all.push(BlockRange {
                start,
                ..moved.from
            });
        }
    }
    Ok(all)
}

/// The moved parts of an extent, each paired with its replacement in the new block.
fn moved_parts(to: BlockId, extent: &Extent, moves: &BTreeMap<u32, Move>) -> Vec<(Extent, Extent)> {
    let before = moves.range(..extent.block_offset).next_back();
    let within = moves.range(extent.block_offset..extent.block_end());
    let overlapping = before.into_iter().chain(within);
    let part = |moved: &Move| {
        let start = moved.from.start.max(extent.block_offset);
        let end = moved.from.end.min(extent.block_end());
        (start < end).then(|| {
            let was = Extent {
                file_offset: extent.file_offset + u64::from(start - extent.block_offset),
                len: end - start,
                block_offset: start,
                ..*extent
            };
            let is = Extent {
                block: to,
                block_offset: moved.at + (start - moved.from.start),
                ..was
            };
            (was, is)
        })
    };
    overlapping.filter_map(|(_, moved)| part(moved)).collect()
}

/// Splits an extent into the copies of its moved parts, which are in order, and the parts that stay.
fn with_copies(extent: Extent, parts: &[(Extent, Extent)]) -> Vec<Extent> {
    let (mut all, mut rest) = (Vec::new(), Some(extent));
    for (was, is) in parts {
        let [before, after] = rest.map_or([None; 2], |rest| rest.without(was.range()));
        all.extend(before.into_iter().chain([*is]));
        rest = after;
    }
    all.extend(rest);
    all
}

/// Replaces extents by their copies where the file still has the originals. Skips old generations,
/// which are collected whole.
fn point(
    txn: &mut Txn<'_>,
    history: Option<&SnapshotsRow>,
    map @ Map { inode, generation }: Map,
    parts: &[(Extent, Extent)],
) -> Result<bool, Damage> {
    let row = txn.row::<InodeRow>(inode)?;
    let alive = row.filter(|row| row.generation == generation && (row.links > 0 || row.opens > 0));
    let Some(mut row) = alive else {
        return Ok(false);
    };
    let mut changed = false;
    for (was, is) in parts {
        if extents::in_place(txn, map, was)? != [*was] {
            continue;
        }
        want(txn, is.block, row.policy)?;
        replace_present(txn, history, (map, &mut row), *is)?;
        changed = true;
    }
    if changed {
        row.data_version += 1;
        txn.rewrite(inode, &row, txn.since::<InodeRow>(inode)?);
    }
    Ok(changed)
}
