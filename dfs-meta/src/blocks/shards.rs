//! Applies the minions' reports about shards, and gives up the stripes of collected blocks.

use crate::tables::{
    damage::Damage,
    rows::{ReplicaHealth, Shard, SpareRow, StripeRow},
    txn::{Rows, Txn},
};
use dfs_proto::{cold::StripeId, id::MinionId};
use serde::{Deserialize, Serialize};

/// Applies a report on one shard. Ignores stale reports and unknown stripes.
pub fn note(
    txn: &mut Txn<'_>,
    (stripe, index): (StripeId, u8),
    minion: MinionId,
    news: ReplicaNews,
) -> Result<(), Damage> {
    let row = txn.row::<StripeRow>(stripe)?;
    let Some(mut row) = row.filter(|row| index < row.outline.shape.shards()) else {
        return Ok(());
    };
    let at = row
        .shards
        .iter()
        .position(|one| (one.index, one.minion) == (index, minion));
    let before = at.map(|at| row.shards[at].health);
    let has_twin = row
        .whole()
        .any(|one| one.index == index && one.minion != minion);
    let after = match news {
        ReplicaNews::Copied { length } if length == row.outline.shard_bytes => {
            Some(ReplicaHealth::Whole)
        }
        ReplicaNews::Worthless => Some(ReplicaHealth::Lost),
        ReplicaNews::Lost => before.and(Some(ReplicaHealth::Lost)),
        ReplicaNews::Surplus { placement } if placement == row.placement && has_twin => {
            before.and(Some(ReplicaHealth::Lost))
        }
        ReplicaNews::Dropped { placement }
            if placement <= row.placement
                && (row.is_dropped || before == Some(ReplicaHealth::Lost)) =>
        {
            None
        }
        _ => before,
    };
    if after == before {
        return Ok(());
    }
    row.shards
        .retain(|one| (one.index, one.minion) != (index, minion));
    row.shards.extend(after.map(|health| Shard {
        index,
        minion,
        health,
    }));
    row.shards.sort_by_key(|one| (one.index, one.minion));
    row.placement += 1;
    store(txn, &row);
    Ok(())
}

/// Decides the removal of a stripe that its block no longer names.
pub fn drop_stripe(txn: &mut Txn<'_>, stripe: StripeId) -> Result<(), Damage> {
    if let Some(row) = txn.row::<StripeRow>(stripe)? {
        txn.put(stripe, &SpareRow);
        store(
            txn,
            &StripeRow {
                is_dropped: true,
                ..row
            },
        );
    }
    Ok(())
}

fn store(txn: &mut Txn<'_>, row: &StripeRow) {
    let stripe = row.outline.stripe;
    if row.is_dropped && row.shards.is_empty() {
        txn.delete::<StripeRow>(stripe);
        txn.delete::<SpareRow>(stripe);
    } else {
        txn.put(stripe, row);
    }
}

/// A state change of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaNews {
    /// The replica is sealed at this length, whole and synced.
    Sealed {
        /// Payload bytes.
        length: u32,
    },
    /// The replica is unusable: shorter than the sealed length, or damaged below it.
    Worthless,
    /// The minion lacks the replica: its disk failed, or it never received the data.
    Lost,
    /// The minion removed the replica in response to a drop order.
    Dropped {
        /// The placement version in the order.
        placement: u32,
    },
    /// The minion copied the replica from its peers. It is sealed at this length, whole, synced and
    /// read back.
    Copied {
        /// Payload bytes.
        length: u32,
    },
    /// The block has enough other replicas, or this one is damaged and others are intact.
    Surplus {
        /// The placement version on which the decision was based.
        placement: u32,
    },
}
