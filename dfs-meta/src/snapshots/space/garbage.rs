//! Estimates the space that garbage collection is about to return, so that no file is evicted for it.

use crate::{
    blocks::{fragmentation::policy, space::live_ranges},
    cold::worth,
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{BlockRow, FragmentedRow, HolesRow, StripeRow, UnusedRow},
        txn::Rows,
    },
};
use dfs_proto::{id::BlockId, time::Timestamp};

/// The most blocks of each kind that one estimate examines.
const BLOCKS_MAX: usize = 1024;
/// The estimate ends after about this many references.
const USES_MAX: usize = 65_536;
/// Garbage of this age is stuck, for example on an absent minion.
const STUCK_SECONDS: i64 = 60;

/// The garbage of one block.
#[derive(Clone, Copy, Debug)]
pub struct Garbage {
    /// The block.
    pub block: BlockId,
    /// The bytes that a drop or punch frees.
    pub freed: u32,
    /// The bytes that a compaction would free.
    pub dead: u32,
}

/// The garbage of the blocks that are marked as unused or fragmented.
pub fn pending_garbage(read: &impl Rows, now: Timestamp) -> Result<Vec<Garbage>, Damage> {
    let block_of = |key: Key<'_>| match key {
        Key::Unused(block) | Key::Fragmented(block) => block,
        _ => unreachable!("the range is of marked blocks"),
    };
    let mut marked = read.page(all::unused().prefix(), BLOCKS_MAX, |key, row: UnusedRow| {
        (block_of(key), row.since, false)
    })?;
    let fragmented = |key: Key<'_>, row: FragmentedRow| {
        (row.lost.is_none()).then(|| (block_of(key), row.since, row.decided))
    };
    let prompt = read.page(all::fragmented().prefix(), USES_MAX, fragmented)?;
    marked.extend(prompt.into_iter().flatten().take(BLOCKS_MAX));
    let (mut pending, mut scanned) = (Vec::new(), 0);
    for (block, since, is_punched) in marked {
        let is_stuck = now.seconds.saturating_sub(since.seconds) > STUCK_SECONDS;
        let Some(row) = read.row::<BlockRow>(block)?.filter(|_| !is_stuck) else {
            continue;
        };
        let length = row.sealed().unwrap_or(row.synced);
        let live = live_ranges(read, block, &mut scanned)?;
        let holes = read.row::<HolesRow>(block)?.unwrap_or_default().ranges;
        let punched = policy::bytes(&holes);
        let dead = length.saturating_sub(policy::bytes(&live).saturating_add(punched));
        let freed = match policy::holes(length, &live, &holes) {
            _ if is_punched => punched,
            _ if live.is_empty() => dead,
            more => policy::bytes(&more.unwrap_or_default()).saturating_sub(punched),
        };
        let stripe = row
            .stripe()
            .map(|id| read.row::<StripeRow>(id))
            .transpose()?
            .flatten();
        let share =
            |bytes: u32| u32::try_from(worth(stripe.as_ref(), bytes.into())).unwrap_or(bytes);
        let (freed, dead) = (share(freed), share(dead));
        pending.push(Garbage { block, freed, dead });
        if scanned > USES_MAX {
            break;
        }
    }
    Ok(pending)
}
