//! Garbage collection of unlinked inodes, extents of old generations and unreferenced blocks.
//!
//! A block is first marked as unused. After a grace period for readers that had located it, the
//! decision to collect it is logged (D5). From then on no extent may reference it. Its minions then
//! drop their replicas, and finally its rows are deleted. Large removals proceed in bounded steps.

use crate::{
    blocks::{
        extents::{self, Map},
        fragmentation::policy::is_worth_punch,
        marks, shards, space,
    },
    policy, quota,
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        level::{self, Level},
        rows::{
            BlockRow, BlockState, Body, DeclinedRow, ExtentRow, FragmentedRow, HolesRow, InlineRow,
            InodeRow, RetainedRow, TrimRow, UncountedRow, UnusedRow, WritingRow, XattrRow,
        },
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{
    attr::{AclKind, Acls},
    error::FsError,
    extent::FileRange,
    id::{BlockId, InodeId},
    time::Timestamp,
};
use std::ops::ControlFlow;

/// Maximum number of unused blocks that one decision scans.
const UNUSED_SCANNED_MAX: usize = 16_384;

/// Whether a mark set at `since` is at least as old as `before`. A mark later than `now` is also
/// due: it can only come from an earlier leader, before the clock was set back.
pub fn is_due(since: Timestamp, (before, now): (Timestamp, Timestamp)) -> bool {
    since <= before || since > now
}

/// Classifies `blocks` that lost a reference or were just sealed. A sealed block is marked as
/// unused if no extent references it, and as fragmented otherwise.
pub fn note_unused(txn: &mut Txn<'_>, now: Timestamp, blocks: Vec<BlockId>) -> Result<(), Damage> {
    note_lost(
        txn,
        now,
        blocks.into_iter().map(|one| (one, u32::MAX)).collect(),
    )
}

/// Like [`note_unused`], with the length of each lost reference. An examination reads all references
/// of a block, so the mark postpones it until their sum could justify a punch.
pub fn note_lost(
    txn: &mut Txn<'_>,
    now: Timestamp,
    mut losses: Vec<(BlockId, u32)>,
) -> Result<(), Damage> {
    losses.sort_unstable();
    for of_block in losses.chunk_by(|one, next| one.0 == next.0) {
        let block = of_block[0].0;
        let Some(length) = txn.row::<BlockRow>(block)?.and_then(|row| row.sealed()) else {
            continue;
        };
        if !space::is_used(txn, block)? {
            let row = UnusedRow {
                since: now,
                collecting: false,
            };
            txn.put(block, &row);
            continue;
        }
        let (since, before) = match txn.row::<FragmentedRow>(block)? {
            Some(FragmentedRow { lost: None, .. }) => continue,
            Some(FragmentedRow { since, lost, .. }) => (since, lost),
            None => (now, None),
        };
        let lengths = of_block.iter().map(|(_, len)| *len).chain(before);
        let lost = lengths.fold(0, u32::saturating_add);
        let mut row = FragmentedRow::prompt(now);
        if !is_worth_punch(length, lost) && level::has(txn, Level::GATHERING)? {
            (row.since, row.lost) = (since, Some(lost));
        }
        txn.put(block, &row);
    }
    Ok(())
}

/// Rebuilds a block's marks (unsettled, collecting, unused, fragmented) from its actual state.
/// Removes the marks of a block that does not exist.
pub fn note_anew(txn: &mut Txn<'_>, now: Timestamp, block: BlockId) -> Result<(), Damage> {
    let Some(row) = txn.row::<BlockRow>(block)? else {
        txn.delete::<UnusedRow>(block);
        txn.delete::<FragmentedRow>(block);
        txn.delete::<HolesRow>(block);
        return Ok(());
    };
    let goes = row.state == BlockState::Collecting;
    match row.is_settled() || goes {
        true => txn.delete::<WritingRow>((row.session, block)),
        false => txn.put((row.session, block), &WritingRow),
    }
    if row.sealed().is_none() {
        // An open block is marked when it is sealed.
        txn.delete::<FragmentedRow>(block);
    }
    if !goes {
        txn.delete::<UnusedRow>(block);
    }
    if goes && !space::is_used(txn, block)? {
        let unused = txn.row::<UnusedRow>(block)?;
        let row = UnusedRow {
            since: unused.map_or(now, |unused| unused.since),
            collecting: true,
        };
        txn.put(block, &row);
    }
    note_unused(txn, now, vec![block])
}

/// Removes an unlinked, closed inode and its dependent rows. An inode with very many of them,
/// or one of many in a command, remains as an unreachable row until they are trimmed.
pub fn drop_inode(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    mut row: InodeRow,
) -> Result<(), FsError> {
    let stored = row.stored;
    space::count(txn, |totals| {
        totals.inodes = totals.inodes.saturating_sub(1);
        totals.stored = totals.stored.saturating_sub(stored);
    })?;
    quota::count::forget(txn, inode, row.quota)?;
    marks::forget(txn, inode, &row)?;
    if row.is_directory() {
        quota::count::forget_quota(txn, inode)?;
        policy::set::forget(txn, inode)?;
    }
    quota::account::set_charge(txn, (inode, row.quota), 0, quota::account::Growth::Counted)?;
    quota::dropped(txn, row.quota.take(), stored)?;
    let waits = row.xattrs > extents::AT_ONCE_MAX && txn.is_bounded()?
        || row.extents.max(row.xattrs) > 1 && txn.is_spent()?;
    if row.xattrs > 0 {
        match waits {
            true => [AclKind::Access, AclKind::Default]
                .into_iter()
                .for_each(|kind| txn.delete::<XattrRow>((inode, kind.name()))),
            false => _ = delete_xattrs(txn, inode, usize::MAX)?,
        }
        row.xattrs = 0;
        row.acls = Acls::default();
    }
    if row.body == Body::Inline {
        txn.delete::<InlineRow>(inode);
    }
    let trimming = txn.has::<TrimRow>(inode)?;
    if trimming || waits || row.extents > extents::AT_ONCE_MAX {
        trim_later(txn, inode, row);
        if !trimming {
            txn.insert(inode, &TrimRow);
        }
        return Ok(txn.expire_rules(inode)?);
    }
    let everything = FileRange::of(0, u64::MAX);
    let removed = extents::remove(txn, inode, &mut row, everything)?;
    txn.delete::<InodeRow>(inode);
    if row.is_directory() {
        txn.expire_rules(inode)?;
    }
    note_unused(txn, now, extents::blocks_of(&removed))?;
    Ok(())
}

/// Deletes at most `limit` attributes, and returns their number.
fn delete_xattrs(txn: &mut Txn<'_>, inode: InodeId, limit: usize) -> Result<usize, Damage> {
    let range = all::xattrs(inode).prefix();
    let names = txn.page(range, limit, |key, _: XattrRow| match key {
        Key::Xattr { name, .. } => name.to_vec(),
        _ => unreachable!("the range is of attributes"),
    })?;
    for name in &names {
        txn.delete::<XattrRow>((inode, name));
    }
    Ok(names.len())
}

/// Reduces an inode to an unreachable row that remains until its extents are trimmed.
fn trim_later(txn: &mut Txn<'_>, inode: InodeId, mut row: InodeRow) {
    row.body = Body::Empty;
    row.stored = 0;
    row.size = 0;
    row.unsynced.clear();
    txn.put(inode, &row);
}

/// Removes an unreachable inode that is no longer counted anywhere but missed [`drop_inode`].
/// Deletes its dependent rows without trusting the inode's own counts.
pub fn drop_forgotten(txn: &mut Txn<'_>, inode: InodeId, mut row: InodeRow) -> Result<(), FsError> {
    txn.delete::<UncountedRow>(inode);
    if row.is_directory() {
        quota::count::forget_quota(txn, inode)?;
        policy::set::forget(txn, inode)?;
    }
    delete_xattrs(txn, inode, usize::MAX)?;
    txn.delete::<InlineRow>(inode);
    row.quota = None;
    row.xattrs = 0;
    row.acls = Acls::default();
    trim_later(txn, inode, row);
    txn.put(inode, &TrimRow);
    Ok(())
}

/// Removes at most `budget` extents and attributes that belong to no live file. Returns the remaining budget.
pub fn trim_step(txn: &mut Txn<'_>, now: Timestamp, budget: u32) -> Result<u32, FsError> {
    let (mut left, mut rest) = (budget, all::trims().prefix());
    while left > 0 {
        let next = txn.page(rest, 1, |key, _: TrimRow| match key {
            Key::Trim(inode) => inode,
            _ => unreachable!("the range is of trims"),
        })?;
        let Some(inode) = next.first() else {
            return Ok(left);
        };
        // A scan from the start would pass every row that this step has erased.
        rest = KeyRange::from(all::trims(), Key::Trim(*inode));
        left = trim_one(txn, now, *inode, left)?;
    }
    Ok(0)
}

fn trim_one(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    budget: u32,
) -> Result<u32, FsError> {
    let row = txn.row::<InodeRow>(inode)?;
    let alive = row.filter(|row| row.links > 0 || row.opens > 0);
    let everything = all::generations(inode).prefix();
    let range = match &alive {
        Some(row) => KeyRange {
            from: everything.from,
            to: std::ops::Bound::Excluded(all::extents(inode, row.generation)),
        },
        None => everything,
    };
    let limit = usize::try_from(budget).expect("32 bits");
    let dead = txn.page(range, limit, |key, row: ExtentRow| match key {
        Key::Extent {
            generation, offset, ..
        } => (Map { inode, generation }, row.at(offset)),
        _ => unreachable!("the range is of extents"),
    })?;
    for (map, extent) in &dead {
        extents::erase(txn, *map, extent);
    }
    let blocks = dead.iter().map(|(_, extent)| extent.block).collect();
    note_unused(txn, now, blocks)?;
    let mut removed = dead.len();
    if alive.is_none() && txn.is_bounded()? {
        removed += delete_xattrs(txn, inode, limit - removed)?;
    }
    if removed == limit {
        return Ok(0);
    }
    txn.delete::<TrimRow>(inode);
    if alive.is_none() {
        txn.delete::<InodeRow>(inode);
    }
    // Charge at least one unit, even if there was nothing to remove.
    let spent = u32::try_from(removed).expect("below the budget").max(1);
    Ok(budget.saturating_sub(spent))
}

/// Selects at most `max` blocks for collection among those unused since `before`.
pub fn decide(
    txn: &mut Txn<'_>,
    (before, now): (Timestamp, Timestamp),
    max: u32,
) -> Result<Vec<BlockId>, FsError> {
    let max = usize::try_from(max).expect("32 bits");
    let mut candidates = Vec::new();
    let mut scanned = 0;
    txn.each(
        all::unused().prefix(),
        Direction::Up,
        |key, row: UnusedRow| {
            scanned += 1;
            if let Key::Unused(block) = key
                && !row.collecting
                && is_due(row.since, (before, now))
            {
                candidates.push((block, row));
            }
            if candidates.len() < max && scanned < UNUSED_SCANNED_MAX {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        },
    )?;
    let mut decided = Vec::new();
    for (block, unused) in candidates.into_iter().take(max) {
        let row = txn.row::<BlockRow>(block)?;
        let Some(mut row) = row.filter(|row| row.sealed().is_some()) else {
            txn.delete::<UnusedRow>(block);
            continue;
        };
        if space::is_used(txn, block)? || txn.has::<RetainedRow>(block)? {
            txn.delete::<UnusedRow>(block);
            continue;
        }
        if let Some(stripe) = row.stripe() {
            shards::drop_stripe(txn, stripe)?;
        }
        row.state = BlockState::Collecting;
        row.placement += 1;
        txn.delete::<WritingRow>((row.session, block));
        txn.delete::<FragmentedRow>(block);
        let unused = UnusedRow {
            collecting: true,
            ..unused
        };
        txn.put(block, &unused);
        let unplaced = row.replicas.is_empty();
        txn.put(block, &row);
        if unplaced {
            forget(txn, block)?;
        } else {
            decided.push(block);
        }
    }
    Ok(decided)
}

/// Deletes the rows of a block that has no replica left.
pub fn forget(txn: &mut Txn<'_>, block: BlockId) -> Result<(), Damage> {
    if txn.has::<DeclinedRow>(block)? {
        txn.delete::<DeclinedRow>(block);
    }
    txn.delete::<BlockRow>(block);
    txn.delete::<UnusedRow>(block);
    txn.delete::<HolesRow>(block);
    space::count(txn, |totals| {
        totals.blocks = totals.blocks.saturating_sub(1);
    })
}
