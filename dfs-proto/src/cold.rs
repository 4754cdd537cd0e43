//! Stripes, the form of cold blocks: their ids and shapes, and the messages about them.
//!
//! A stripe is a compressed block in data shards, with parity shards. docs/internals/cold.md has the rules.

use crate::{
    block::{BlockPlace, Capability},
    checksum::Crc32c,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, COUNTER_BITS, MinionId},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Set in the id of each shard. Earlier masters take it for a later epoch, and spare the file.
const SHARD_BIT: u64 = 1 << 63;
/// The ids that one stripe takes. The last one names the stripe in orders.
pub const STRIPE_IDS: u64 = 32;
/// The most data shards of a stripe.
pub const DATA_SHARDS_MAX: u8 = 8;
/// Set in the placement of a coded block's place, whose lower bytes then hold the shape.
const CODED_BIT: u32 = 1 << 31;

/// Identifies one attempt to code a block. Never reused (C4).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct StripeId(pub u64);

impl StripeId {
    /// The stripe that takes the [`STRIPE_IDS`] block ids around `id`.
    pub fn around(id: BlockId) -> StripeId {
        StripeId((id.0 | SHARD_BIT) & !(STRIPE_IDS - 1))
    }

    /// The id of a shard's file.
    pub fn shard(self, index: u8) -> BlockId {
        BlockId(self.0 | u64::from(index))
    }

    /// The id in orders that concern all shards. No file has it.
    pub fn whole(self) -> BlockId {
        BlockId(self.0 | (STRIPE_IDS - 1))
    }
}

impl fmt::Display for StripeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl BlockId {
    /// The stripe and the index, if this is the id of a shard.
    pub fn as_shard(self) -> Option<(StripeId, u8)> {
        let index = u8::try_from(self.0 % STRIPE_IDS).expect("below 32");
        self.is_shard().then(|| (StripeId::around(self), index))
    }

    /// Whether this is the id of a shard.
    pub fn is_shard(self) -> bool {
        self.0 & SHARD_BIT != 0
    }

    /// The epoch that allocated the block or shard.
    pub fn epoch(self) -> u64 {
        (self.0 & !SHARD_BIT) >> COUNTER_BITS
    }
}

/// The shards of a stripe. Any `data` of them restore the block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct StripeShape {
    /// The shards with the compressed block.
    pub data: u8,
    /// The further shards. With one data shard, they are its copies.
    pub parity: u8,
}

impl StripeShape {
    /// The number of all shards.
    pub fn shards(self) -> u8 {
        self.data.saturating_add(self.parity)
    }

    /// Whether a stripe can have this shape.
    pub fn is_valid(self) -> bool {
        let has_code = self.data == 1 || self.parity > 0;
        (1..=DATA_SHARDS_MAX).contains(&self.data)
            && u64::from(self.shards()) < STRIPE_IDS
            && has_code
    }

    /// The number of copies that survive as many losses as `shards` different shards.
    pub fn as_copies(self, shards: usize) -> usize {
        (shards + 1).saturating_sub(self.data.into())
    }

    /// The value of [`BlockPlace::placement`] for a block of this shape.
    pub fn placement(self, version: u32) -> u32 {
        CODED_BIT | (version << 16) | u32::from(u16::from_be_bytes([self.data, self.parity]))
    }
}

impl fmt::Display for StripeShape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl BlockPlace {
    /// The shape of a coded block. Its `replicas` are then the holders, and each serves the whole block.
    pub fn shape(&self) -> Option<StripeShape> {
        let [.., data, parity] = self.placement.to_be_bytes();
        (self.placement & CODED_BIT != 0).then_some(StripeShape { data, parity })
    }
}

/// The facts of a stripe's manifest that the master stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Outline {
    /// The stripe.
    pub stripe: StripeId,
    /// The block.
    pub block: BlockId,
    /// The block's sealed length.
    pub length: u32,
    /// The bytes of the block that were logged as holes when it was coded.
    pub hole_bytes: u32,
    /// The shape.
    pub shape: StripeShape,
    /// The bytes of each shard before its manifest.
    pub body_bytes: u32,
    /// The payload bytes of each shard.
    pub shard_bytes: u32,
    /// The checksum of the manifest, which has those of all shards.
    pub checksum: Crc32c,
}

impl Outline {
    /// Whether an encoder can have produced these figures.
    pub fn is_valid(&self) -> bool {
        self.shape.is_valid()
            && self.stripe == StripeId::around(BlockId(self.stripe.0))
            && !self.block.is_shard()
            && (self.hole_bytes..=BLOCK_BYTES_MAX).contains(&self.length)
            && self.body_bytes < self.shard_bytes
            && self.shard_bytes <= BLOCK_BYTES_MAX
    }

    /// The bytes of the block that the stripe has.
    pub fn kept_bytes(&self) -> u64 {
        self.length.saturating_sub(self.hole_bytes).into()
    }

    /// The bytes of all shards.
    pub fn stored_bytes(&self) -> u64 {
        u64::from(self.shard_bytes) * u64::from(self.shape.shards())
    }
}

/// A minion from which a shard can be read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ShardSource {
    /// The shard's index.
    pub index: u8,
    /// The minion.
    pub minion: MinionId,
    /// Its addresses.
    pub addresses: Vec<String>,
    /// Whether the minion is silent, or the shard damaged or given up.
    pub is_doubtful: bool,
    /// The authorization to read the shard there.
    pub capability: Capability,
}

/// All that a minion needs to read a stripe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StripePlan {
    /// The stripe.
    pub outline: Outline,
    /// The places of its shards.
    pub sources: Vec<ShardSource>,
}

/// The result of an order about a stripe, which [`crate::minion::Finished`] has no field for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StripeNews {
    /// The encoder has all shards in memory.
    Encoded(Outline),
    /// The shards on the holders' disks equal their source, or do not.
    Verified(StripeId, bool),
    /// The manifest of this shard, unless it is unreadable.
    Described(BlockId, Option<Outline>),
}
