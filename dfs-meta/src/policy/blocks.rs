//! Derives each block's required replica count from the policies of its files.

use crate::{
    blocks::{extents::Map, uses::USES_MAX},
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{AmpleRow, BlockRow, InodeRow, UseRow, Wants},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{
    block::Copies,
    extent::FileRange,
    id::{BlockId, InodeId},
};
use std::ops::ControlFlow;

/// Raises a block's requirement to cover a file with this policy. Returns the new requirement.
pub fn want(txn: &mut Txn<'_>, block: BlockId, policy: Option<Copies>) -> Result<Wants, Damage> {
    let Some(mut row) = txn.row::<BlockRow>(block)? else {
        return Ok(Wants::default());
    };
    if row.want(Wants::of(policy)) {
        txn.put(block, &row);
    }
    Ok(row.wants)
}

/// Propagates a file's policy to the blocks of at most `budget` extents, starting at `from`.
/// Returns the number of extents scanned and, if more may remain, the offset to resume at.
pub fn propagate(
    txn: &mut Txn<'_>,
    (inode, row): (InodeId, &InodeRow),
    from: u64,
    budget: usize,
) -> Result<(usize, Option<u64>), Damage> {
    let rest = FileRange {
        start: from,
        end: u64::MAX,
    };
    let mut extents = Vec::new();
    Map::of(inode, row).overlapping(txn, rest, |extent| {
        extents.push(extent);
        match extents.len() < budget {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    let mut last = None;
    for extent in &extents {
        if last == Some(extent.block) {
            continue;
        }
        last = Some(extent.block);
        if want(txn, extent.block, row.policy)? != Wants::of(row.policy) {
            // This file may have been the reason for the higher requirement.
            txn.put(extent.block, &AmpleRow);
        }
    }
    let end = extents.last().map(|extent| extent.range().end);
    Ok((extents.len(), end.filter(|_| extents.len() == budget)))
}

/// Lowers the requirement of marked blocks to that of their files. Scans `budget` references, which
/// the last block may exceed. Returns the remaining budget.
pub fn judge(txn: &mut Txn<'_>, budget: u32) -> Result<u32, Damage> {
    let mut left = budget;
    while left > 0 {
        let next = txn.page(all::ample().prefix(), 1, |key, _: AmpleRow| match key {
            Key::Ample(block) => block,
            _ => unreachable!("the range is of ample blocks"),
        })?;
        let Some(block) = next.first().copied() else {
            return Ok(left);
        };
        txn.delete::<AmpleRow>(block);
        let Some(mut row) = txn.row::<BlockRow>(block)? else {
            continue;
        };
        let limit = txn.is_bounded()?.then_some(USES_MAX);
        let (wants, scanned) = wanted(txn, block, row.wants, limit)?;
        // An unreferenced block is left unchanged for garbage collection.
        if wants != row.wants && wants != Wants::default() {
            row.wants = wants;
            txn.put(block, &row);
        }
        left = left.saturating_sub(scanned.max(1));
    }
    Ok(0)
}

/// Combines the requirements of a block's files, stopping once they reach `known`. Also returns the
/// number of references scanned.
fn wanted(
    read: &impl Rows,
    block: BlockId,
    known: Wants,
    limit: Option<usize>,
) -> Result<(Wants, u32), Damage> {
    let mut wants = Wants::default();
    let mut scanned = 0;
    let mut last: Option<(InodeId, Option<InodeRow>)> = None;
    let mut damage = None;
    let uses = all::uses(block).prefix();
    read.each(uses, Direction::Up, |key, _: UseRow| {
        let Key::Use {
            inode,
            generation,
            until,
            ..
        } = key
        else {
            unreachable!("the range is of uses")
        };
        scanned += 1;
        // The policy of a file in a snapshot is unknown, so its blocks keep their copies.
        // So does a block with more references than a command may read.
        if until.is_some() || limit == Some(scanned as usize) {
            wants = wants.and(known);
            return ControlFlow::Break(());
        }
        if last.as_ref().is_none_or(|(of, _)| *of != inode) {
            match read.row::<InodeRow>(inode) {
                Ok(row) => last = Some((inode, row)),
                Err(error) => {
                    damage = Some(error);
                    return ControlFlow::Break(());
                }
            }
        }
        let row = last.as_ref().and_then(|(_, row)| row.as_ref());
        if let Some(row) = row.filter(|row| row.generation == generation && !row.is_gone()) {
            wants = wants.and(Wants::of(row.policy));
        }
        match wants == known {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    damage.map_or(Ok((wants, scanned)), Err)
}
