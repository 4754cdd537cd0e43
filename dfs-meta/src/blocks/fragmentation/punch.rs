//! Decides which dead ranges of blocks to punch, and records when minions have punched them.

use super::policy::{self, Range};
use crate::{
    blocks::{space, uses},
    tables::{
        damage::Damage,
        rows::{BlockRow, FragmentedRow, HolesRow, RetainedRow, StripeRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{id::BlockId, time::Timestamp};

/// Maximum references that one decision scans; the last block may exceed it.
const USES_MAX: usize = 20_000;

/// The punched ranges of a block.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holes {
    /// The number of punch decisions so far.
    pub count: u32,
    /// Sorted, disjoint payload ranges `[start, end)`, accumulated over all decisions.
    pub ranges: Vec<Range>,
}

/// Evaluates fragmented blocks and decides to punch those with enough dead bytes. Unsettled blocks
/// and blocks worth compacting stay marked. The rest are unmarked until they lose another
/// reference.
pub fn decide(txn: &mut Txn<'_>, now: Timestamp, blocks: &[BlockId]) -> Result<(), Damage> {
    let mut scanned = 0;
    for block in blocks {
        if scanned > USES_MAX {
            return Ok(());
        }
        let fragmented = txn.row::<FragmentedRow>(*block)?;
        let row = txn.row::<BlockRow>(*block)?;
        let (Some(false), Some(row)) = (fragmented.map(|fragmented| fragmented.decided), row)
        else {
            continue;
        };
        let Some(length) = row.sealed().filter(|_| row.is_settled()) else {
            continue;
        };
        if txn.has::<RetainedRow>(*block)? {
            txn.delete::<FragmentedRow>(*block);
            continue;
        }
        // Such a block has at most 1 KiB for each reference. Compaction frees it once it is wasteful.
        if uses::is_crowded(txn, *block)? {
            txn.delete::<FragmentedRow>(*block);
            return Ok(());
        }
        let live = space::live_ranges(txn, *block, &mut scanned)?;
        let has = txn.row::<HolesRow>(*block)?.unwrap_or_default();
        match policy::holes(length, &live, &has.ranges) {
            None if is_wasteful(txn, &row, policy::bytes(&live), &has)? => {
                // Leave it marked until it can be compacted.
                txn.put(*block, &FragmentedRow::prompt(now));
            }
            None => txn.delete::<FragmentedRow>(*block),
            Some(ranges) => record_holes(txn, now, *block, row, ranges),
        }
    }
    Ok(())
}

/// Whether a block is worth compacting. A coded one is only once the new copies would be smaller.
pub fn is_wasteful(
    read: &impl Rows,
    row: &BlockRow,
    live: u32,
    holes: &HolesRow,
) -> Result<bool, Damage> {
    let stripe = row
        .stripe()
        .map(|id| read.row::<StripeRow>(id))
        .transpose()?
        .flatten();
    let saves = stripe.is_none_or(|StripeRow { outline, .. }| {
        u64::from(live) * (u64::from(outline.shape.parity) + 1) < outline.stored_bytes()
    });
    Ok(saves
        && policy::is_wasteful(
            row.sealed().unwrap_or(0),
            live,
            policy::bytes(&holes.ranges),
        ))
}

fn record_holes(
    txn: &mut Txn<'_>,
    now: Timestamp,
    block: BlockId,
    row: BlockRow,
    ranges: Vec<Range>,
) {
    let fragmented = FragmentedRow {
        decided: true,
        ..FragmentedRow::prompt(now)
    };
    let punched = row.punched + 1;
    txn.put(block, &fragmented);
    txn.put(block, &HolesRow { ranges });
    txn.put(block, &BlockRow { punched, ..row });
}

/// Records that minions have executed the punch decisions with these counts. The blocks stay marked
/// as fragmented, because more bytes may have died meanwhile.
pub fn carried_out(
    txn: &mut Txn<'_>,
    now: Timestamp,
    done: &[(BlockId, u32)],
) -> Result<(), Damage> {
    for &(block, count) in done {
        let fragmented = txn.row::<FragmentedRow>(block)?;
        let row = txn.row::<BlockRow>(block)?;
        if fragmented.is_some_and(|fragmented| fragmented.decided)
            && row.is_some_and(|row| row.punched == count)
        {
            txn.put(block, &FragmentedRow::prompt(now));
        }
    }
    Ok(())
}
