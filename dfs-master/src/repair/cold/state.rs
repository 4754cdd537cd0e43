//! The leader's soft state about cold data, and the pace of conversions beside busy mounts.
//!
//! A new leader abandons the conversions of its predecessor. A minion cannot set the pace, because it knows
//! only its own load.

use super::shape::Relief;
use dfs_meta::{cold::Walk, reader::Wants};
use dfs_proto::{
    activity::ActivityReport,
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
/// The most blocks whose last reads are remembered: 16 TB. The access times of files cover the others.
const READ_MAX: usize = 1 << 18;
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
    pub(super) relief: Relief,
    /// Whether it restores parity, or writes wait.
    pub(super) is_urgent: bool,
    pub(super) stage: Stage,
    pub(super) since: Duration,
}

/// Why a block should get a new stripe, most urgent first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reason {
    /// Its stripe survives too few losses.
    Needed,
    /// Its stripe has many dead bytes.
    Dead,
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
    /// Whether a complete stripe must change its minions, and lacks the space for that.
    pub(super) lacks_room_to_leave: bool,
    /// Whether a block waits for the space of its copies.
    pub(super) lacks_room: bool,
}

/// The state.
#[derive(Debug, Default)]
pub(crate) struct Cold {
    pub(super) conversions: BTreeMap<StripeId, Conversion>,
    pub(crate) pace: Pace,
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
    /// The last switch that has relieved a full minion, or the last setting that may do so.
    switched: Option<Duration>,
    /// Whether the last conversion that should have done so has freed nothing.
    is_futile: bool,
    /// The compressed bytes of blocks whose stripes did not fit.
    pub(super) sizes: BTreeMap<BlockId, u64>,
    /// The last read of copies by a program.
    pub(super) read: BTreeMap<BlockId, Duration>,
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

    pub(crate) fn note_reads(&mut self, blocks: Vec<BlockId>, now: Duration) {
        self.read
            .extend(blocks.into_iter().map(|block| (block, now)));
        if self.read.len() > READ_MAX {
            let mut times = Vec::from_iter(self.read.values().copied());
            let (_, &mut older, _) = times.select_nth_unstable(READ_MAX / 4);
            self.read.retain(|_, at| *at > older);
        }
    }

    /// Returns whether the size was unknown.
    pub(super) fn note_size(&mut self, block: BlockId, bytes: u64) -> bool {
        if self.sizes.len() >= QUEUED_MAX {
            self.sizes.pop_first();
        }
        self.sizes.insert(block, bytes).is_none()
    }

    /// Records whether a conversion has kept its promise of relief, or has handed it to one of another shape.
    pub(super) fn note_relief(&mut self, relief: Relief, is_kept: bool, now: Duration) {
        if relief != Relief::None {
            self.is_futile = !is_kept;
            self.switched = is_kept.then_some(now).or(self.switched);
        }
    }

    /// Records a new setting. Its first conversions start a few ticks later, and writes must not give up before.
    pub(super) fn note_setting(&mut self, now: Duration) {
        (self.is_counted, self.switched) = (false, Some(now));
    }

    /// Whether conversions are about to return space on the minions that lack it.
    pub(crate) fn is_freeing(&self, now: Duration) -> bool {
        let promises = |one: &Conversion| match one.relief {
            Relief::None => false,
            // Past its encoding, a stripe is known to save space.
            _ if !matches!(
                one.stage,
                Stage::Encoding | Stage::Encoded(_) | Stage::Failed
            ) =>
            {
                !self.retries.contains_key(&one.block)
            }
            Relief::Possible => !self.is_futile,
            Relief::Certain => !self.retries.contains_key(&one.block),
        };
        self.conversions.values().any(promises)
            || self.switched.is_some_and(|at| now < at + FREEING)
    }
}

/// The operations per second of a busy mount.
const BUSY_RATE: u64 = 100;
/// How long the cluster counts as busy after such a report.
const BUSY_FOR: Duration = Duration::from_secs(5);
/// The bytes per second that each minion converts meanwhile.
const BUSY_BYTES: u32 = 1 << 20;

/// The schedule of conversions that can wait.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    busy_until: Duration,
    /// The next start in a busy cluster.
    next: Duration,
}

impl Pace {
    pub(crate) fn note_mount(&mut self, report: &ActivityReport, now: Duration) {
        if report
            .work
            .scaled(report.span, Duration::from_secs(1))
            .operations
            >= BUSY_RATE
        {
            self.busy_until = now + BUSY_FOR;
        }
    }

    pub(super) fn waits(&self, now: Duration) -> bool {
        now < self.busy_until.min(self.next)
    }

    pub(super) fn note_start(&mut self, bytes: u32, minions: usize, now: Duration) {
        let minions = u32::try_from(minions).unwrap_or(u32::MAX).max(1);
        self.next = now + Duration::from_secs(bytes.into()) / BUSY_BYTES / minions;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_for_the_first_conversions_of_a_new_setting() {
        let (mut cold, at) = (Cold::default(), Duration::from_secs);
        cold.note_setting(at(100));
        assert!(cold.is_freeing(at(102)) && !cold.is_freeing(at(100) + FREEING));
    }

    #[test]
    fn only_conversions_that_relieve_full_minions_make_writes_wait() {
        let (mut cold, at) = (Cold::default(), Duration::from_secs);
        let run = |cold: &mut Cold, relief| {
            let conversion = Conversion {
                block: BlockId(1),
                wants: Wants::of(None),
                shape: StripeShape { data: 1, parity: 2 },
                encoder: MinionId(1),
                ordered: Vec::new(),
                room: 1,
                relief,
                is_urgent: false,
                stage: Stage::Encoding,
                since: at(0),
            };
            cold.conversions.insert(StripeId(1), conversion);
            cold.is_freeing(at(100))
        };
        assert!(!run(&mut cold, Relief::None) && run(&mut cold, Relief::Possible));
        cold.note_relief(Relief::Possible, false, at(90));
        assert!(
            !run(&mut cold, Relief::Possible),
            "the data does not compress"
        );
        assert!(run(&mut cold, Relief::Certain));
        cold.note_end(BlockId(1), true, at(90));
        assert!(!run(&mut cold, Relief::Certain), "it has failed before");
        cold.note_relief(Relief::Certain, true, at(99));
        assert!(
            run(&mut cold, Relief::None),
            "the last switch still frees space"
        );
    }

    #[test]
    fn only_a_busy_cluster_spaces_its_conversions() {
        let (mut pace, at) = (Pace::default(), Duration::from_secs);
        let report = |operations| {
            let mut report = ActivityReport {
                span: at(2),
                ..Default::default()
            };
            report.work.operations = operations;
            report
        };
        pace.note_start(48 << 20, 6, at(10));
        pace.note_mount(&report(199), at(10));
        assert!(!pace.waits(at(11)));
        pace.note_mount(&report(200), at(11));
        assert!(pace.waits(at(15)) && !pace.waits(at(16)));
        pace.note_mount(&report(200), at(16));
        assert!(pace.waits(at(17)) && !pace.waits(at(18)));
    }
}
