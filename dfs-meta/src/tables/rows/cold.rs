//! The rows of cold data. None exists before the feature is used (M10).
//!
//! - `z stripe`: a stripe. It is *current* while its block's state names it.
//! - `y stripe`: it is *spare*, which means not current.
//! - `n block`: coding it has saved too little.
//! - `C z`: the settings.

use super::{
    block::{BlockRow, ReplicaHealth},
    counter::counter,
};
use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use dfs_proto::{
    cold::{Outline, StripeId, StripeShape},
    id::{BlockId, InodeId, MinionId},
    service::{ColdAfter, ColdRule},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One shard on one minion.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Shard {
    /// Its index.
    pub index: u8,
    /// Its holder.
    pub minion: MinionId,
    /// Whole or lost.
    pub health: ReplicaHealth,
}

/// A stripe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripeRow {
    /// Its block, shape and checksum.
    pub outline: Outline,
    /// Its shards, ordered by index. An index occurs twice during a move.
    pub shards: Vec<Shard>,
    /// Incremented when `shards` changes.
    pub placement: u32,
    /// When the row was created, or last became current or spare.
    pub since: Timestamp,
    /// Whether it was compared with its source (C2). Otherwise it is current only for lack of another form.
    pub is_verified: bool,
    /// Whether the removal of its shards is decided.
    pub is_dropped: bool,
}

row!(StripeRow, "stripe", id: StripeId => Key::Stripe(id));

impl StripeRow {
    /// The shards that are not lost.
    pub fn whole(&self) -> impl Iterator<Item = &Shard> {
        self.shards
            .iter()
            .filter(|one| one.health == ReplicaHealth::Whole)
    }

    /// The number of copies that the whole shards are worth, of those that `is_good` accepts.
    pub fn copies(&self, is_good: impl Fn(BlockId, MinionId) -> bool) -> usize {
        let (mut indexes, mut minions) = (0_u32, Vec::new());
        for one in self.whole() {
            let is_new = indexes & (1 << one.index) == 0;
            if is_new && is_good(self.outline.stripe.shard(one.index), one.minion) {
                indexes |= 1 << one.index;
                minions.push(one.minion);
            }
        }
        let shape = self.outline.shape;
        let readable = shape.as_copies(minions.len()).min(1);
        minions.sort_unstable();
        minions.dedup();
        shape.as_copies(minions.len()).max(readable)
    }
}

impl BlockRow {
    /// The minions that serve the block: those with a shard of `stripe`, then those with a copy.
    pub fn holders(&self, stripe: Option<&StripeRow>) -> Vec<MinionId> {
        let shards = stripe
            .into_iter()
            .flat_map(StripeRow::whole)
            .map(|one| one.minion);
        let mut holders = Vec::new();
        for minion in shards.chain(self.counting().map(|(minion, _)| *minion)) {
            if !holders.contains(&minion) {
                holders.push(minion);
            }
        }
        holders
    }
}

/// Marks a stripe that is not its block's form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpareRow;

row!(SpareRow, "spare stripe", id: StripeId => Key::Spare(id));

/// Marks a block whose stripe of this shape would save too little against so many copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeclinedRow {
    /// The shape.
    pub shape: StripeShape,
    /// The copies.
    pub copies: u32,
}

row!(DeclinedRow, "declined block", id: BlockId => Key::Declined(id));

/// The settings of cold data.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ColdRow {
    /// The age.
    pub after: ColdAfter,
    /// When [`ColdAfter::Auto`] began to apply, by its notice or by choice.
    pub auto_from: Option<Timestamp>,
    /// The number of racks whose loss a stripe survives, if not as many as copies do.
    pub rack_losses: Option<u32>,
    /// The directories with a rule of their own.
    pub rules: BTreeMap<InodeId, ColdRule>,
}

counter!(ColdRow, Cold, "cold data");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::row::encode;
    use dfs_proto::checksum::Crc32c;

    fn stripe(shards: &[(u8, u32)]) -> StripeRow {
        let shard = |&(index, minion): &(u8, u32)| Shard {
            index,
            minion: MinionId(minion),
            health: ReplicaHealth::Whole,
        };
        let outline = Outline {
            stripe: StripeId(32),
            block: BlockId(1),
            length: 2,
            hole_bytes: 3,
            shape: StripeShape { data: 2, parity: 1 },
            body_bytes: 4,
            shard_bytes: 5,
            checksum: Crc32c(6),
        };
        let shards = shards.iter().map(shard).collect();
        StripeRow {
            outline,
            shards,
            placement: 7,
            since: Timestamp::from_nanos(0),
            is_verified: true,
            is_dropped: false,
        }
    }

    #[test]
    fn the_bytes_of_a_stripe_stay() {
        let bytes = [1, 32, 1, 2, 3, 2, 1, 4, 5, 6, 1, 0, 9, 1, 7, 0, 0, 1, 0];
        assert_eq!(encode(&stripe(&[(0, 9)]), Vec::new()), bytes);
    }

    #[test]
    fn neither_an_index_nor_a_minion_counts_twice() {
        let copies = |shards| stripe(shards).copies(|_, _| true);
        assert_eq!(copies(&[(0, 1), (1, 2), (2, 3)]), 2);
        assert_eq!(copies(&[(0, 1), (0, 2)]), 0);
        assert_eq!(copies(&[(0, 1), (1, 1), (2, 3)]), 1);
        assert_eq!(copies(&[(0, 1), (1, 1)]), 1);
    }
}
