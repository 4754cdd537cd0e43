//! Space accounting: file system totals and the live bytes of each block.

use crate::tables::{
    damage::Damage,
    key::{Key, all},
    rows::{TotalsRow, UseRow},
    txn::{Direction, Rows, Txn},
};
use dfs_proto::id::BlockId;
use std::ops::ControlFlow;

/// Changes the totals.
pub fn count(txn: &mut Txn<'_>, change: impl FnOnce(&mut TotalsRow)) -> Result<(), Damage> {
    let mut totals = txn.row::<TotalsRow>(())?.unwrap_or_default();
    let before = totals;
    change(&mut totals);
    if totals != before {
        txn.put((), &totals);
    }
    Ok(())
}

/// Adjusts the total of stored bytes after one inode's `stored` changed from `from` to `to`.
pub fn count_stored(txn: &mut Txn<'_>, from: u64, to: u64) -> Result<(), Damage> {
    if from == to {
        return Ok(());
    }
    count(txn, |totals| {
        totals.stored = totals.stored.saturating_add(to).saturating_sub(from);
    })
}

/// Returns how many bytes of a block are referenced by extents.
pub fn live_bytes(read: &impl Rows, block: BlockId) -> Result<u32, Damage> {
    let live = live_ranges(read, block, &mut 0)?;
    Ok(live.iter().map(|(start, end)| end - start).sum())
}

/// Returns the referenced ranges of a block's payload, sorted and disjoint. This is a union,
/// because extents may share bytes. Adds the number of extents to `scanned`.
pub fn live_ranges(
    read: &impl Rows,
    block: BlockId,
    scanned: &mut usize,
) -> Result<Vec<(u32, u32)>, Damage> {
    let mut live: Vec<(u32, u32)> = Vec::new();
    read.each(
        all::uses(block).prefix(),
        Direction::Up,
        |key, row: UseRow| {
            if let Key::Use { block_offset, .. } = key {
                *scanned += 1;
                let end = block_offset.saturating_add(row.len);
                match live.last_mut() {
                    Some((_, upto)) if block_offset <= *upto => *upto = end.max(*upto),
                    _ => live.push((block_offset, end)),
                }
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(live)
}

/// Returns the end offset of the last referenced byte of a block.
pub fn named_end(read: &impl Rows, block: BlockId) -> Result<u32, Damage> {
    let mut end = 0;
    read.each(
        all::uses(block).prefix(),
        Direction::Up,
        |key, row: UseRow| {
            if let Key::Use { block_offset, .. } = key {
                end = end.max(block_offset.saturating_add(row.len));
            }
            ControlFlow::Continue(())
        },
    )?;
    Ok(end)
}

/// Whether any extent references the block.
pub fn is_used(read: &impl Rows, block: BlockId) -> Result<bool, Damage> {
    read.any(all::uses(block).prefix())
}

/// Whether a present file references the block, as opposed to only snapshots.
pub fn is_present(read: &impl Rows, block: BlockId) -> Result<bool, Damage> {
    let mut found = false;
    let uses = all::uses(block).prefix();
    read.each(uses, Direction::Up, |key, _: UseRow| {
        found = matches!(key, Key::Use { until: None, .. });
        match found {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{
        rows::{ExtentId, UseId},
        txn::{Settings, Storage, Tables},
    };
    use dfs_proto::id::InodeId;
    use proptest::prelude::*;
    use std::sync::Arc;

    proptest! {
        /// The oracle: a mark for each byte.
        #[test]
        fn shared_live_bytes_are_counted_once(
            ranges in prop::collection::vec((0_u32..60, 1_u32..20), 0..12),
        ) {
            let tables = Tables::open(&Storage::Memory(Arc::default()), Settings::default());
            let tables = tables.expect("opens");
            let mut marks = [false; 100];
            let block = BlockId(3);
            let put = tables.transact(|txn| {
                for (i, (start, len)) in (0_u64..).zip(&ranges) {
                    let id = UseId {
                        until: None,
                        block,
                        block_offset: *start,
                        extent: ExtentId {
                            inode: InodeId(i),
                            generation: 0,
                            offset: 0,
                        },
                    };
                    txn.put(id, &UseRow { len: *len });
                    for mark in &mut marks[*start as usize..(start + len) as usize] {
                        *mark = true;
                    }
                }
                Ok::<_, Damage>(())
            });
            prop_assert_eq!(put, Ok(()));
            let view = tables.view();
            let live = marks.iter().filter(|mark| **mark).count();
            prop_assert_eq!(live_bytes(&view, block).map(|live| live as usize), Ok(live));
            let end = marks.iter().rposition(|mark| *mark).map_or(0, |at| at + 1);
            prop_assert_eq!(named_end(&view, block).map(|end| end as usize), Ok(end));
            prop_assert_eq!(is_used(&view, block), Ok(!ranges.is_empty()));
        }
    }
}
