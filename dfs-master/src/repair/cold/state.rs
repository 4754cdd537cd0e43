//! The leader's soft state about cold data. A new leader abandons the conversions of its predecessor.

use dfs_meta::{cold::Walk, reader::Wants};
use dfs_proto::{
    cold::{Outline, StripeId, StripeShape},
    id::{BlockId, MinionId},
    service::{ColdRule, ShapeStatus},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The most blocks that wait for a conversion or a retry. The scans find the others again.
const QUEUED_MAX: usize = 4096;
/// The delay after a failed conversion. It doubles with each failure, six times.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// The time from a switch until heartbeats show the freed space, while writes wait.
const FREEING: Duration = Duration::from_secs(6);

/// The progress of a conversion.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Encoding,
    Encoded(Outline),
    /// The holders fetch their shards from the encoder.
    Placing,
    Verifying(MinionId),
    Verified,
    Failed,
}

/// A running conversion.
#[derive(Clone, Debug)]
pub(super) struct Conversion {
    pub(super) block: BlockId,
    pub(super) wants: Wants,
    pub(super) shape: StripeShape,
    pub(super) encoder: MinionId,
    /// The minions with an order in this stage, each with the order's id.
    pub(super) ordered: Vec<(MinionId, BlockId)>,
    /// The bytes that each holder needs.
    pub(super) room: u64,
    pub(super) stage: Stage,
    pub(super) since: Duration,
}

/// Why a block should get a new stripe, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    /// Its stripe survives too few losses, or has many dead bytes.
    Needed,
    /// It is cold.
    Cold,
    /// The cluster now fits a better shape.
    Wider,
}

/// The result of one pass over all blocks.
#[derive(Clone, Debug, Default)]
pub(super) struct Census {
    pub(super) shapes: BTreeMap<StripeShape, ShapeStatus>,
    pub(super) due_bytes: u64,
    /// Coded blocks that still have copies on live minions.
    pub(super) doubled: u64,
    /// Stripes that lack a shard, and cannot be narrowed for lack of space.
    pub(super) cramped: u64,
    /// Whether a block waits for the space of its copies.
    pub(super) lacks_room: bool,
}

/// The state.
#[derive(Debug, Default)]
pub(crate) struct Cold {
    pub(super) conversions: BTreeMap<StripeId, Conversion>,
    pub(crate) pace: super::pace::Pace,
    pub(super) queue: BTreeSet<(Reason, BlockId)>,
    /// The failed conversions of each block, and the time of its next one.
    retries: BTreeMap<BlockId, (u32, Duration)>,
    /// The last complete walk, and the last block at its start.
    pub(super) walk: (Walk, Option<BlockId>),
    pub(super) census: Census,
    /// Whether the census was taken under the present settings.
    pub(super) is_counted: bool,
    /// The minions that could hold shards, and since when.
    pub(super) members: (Vec<MinionId>, Duration),
    /// The number of failed verifications, and the last one's encoder, verifier and time.
    pub(super) mismatches: (u64, Option<(MinionId, MinionId, Duration)>),
    pub(super) switched: Option<Duration>,
    pub(super) has_raised_format: bool,
}

impl Cold {
    pub(super) fn enqueue(&mut self, reason: Reason, block: BlockId) {
        self.queue.insert((reason, block));
        if self.queue.len() > QUEUED_MAX {
            self.queue.pop_last();
        }
    }

    pub(super) fn rule(&self, block: BlockId) -> ColdRule {
        self.walk
            .0
            .blocks
            .get(&block)
            .copied()
            .unwrap_or(ColdRule::Auto)
    }

    pub(super) fn encodes(&self, minion: MinionId) -> bool {
        self.conversions.values().any(|one| one.encoder == minion)
    }

    /// The number of failed attempts, unless a conversion runs or must wait.
    pub(super) fn attempts(&self, block: BlockId, now: Duration) -> Option<u32> {
        let (attempts, next) = self.retries.get(&block).copied().unwrap_or_default();
        (next <= now && self.conversions.values().all(|one| one.block != block)).then_some(attempts)
    }

    pub(super) fn note_end(&mut self, block: BlockId, has_failed: bool, now: Duration) {
        let attempts = self
            .retries
            .remove(&block)
            .map_or(0, |(attempts, _)| attempts);
        if has_failed {
            if self.retries.len() >= QUEUED_MAX {
                self.retries.pop_first();
            }
            self.retries.insert(
                block,
                (attempts + 1, now + BACKOFF_MIN * (1 << attempts.min(6))),
            );
        }
    }

    /// Fails the conversion that waits for this order. Returns whether there is one.
    pub(crate) fn fail_order(&mut self, minion: MinionId, id: BlockId) -> bool {
        let conversion = self.conversions.get_mut(&StripeId::around(id));
        let conversion = conversion.filter(|one| one.ordered.contains(&(minion, id)));
        conversion.map(|one| one.stage = Stage::Failed).is_some()
    }

    /// Whether conversions are about to return space.
    pub(crate) fn is_freeing(&self, now: Duration) -> bool {
        !self.conversions.is_empty() || self.switched.is_some_and(|at| now < at + FREEING)
    }
}
