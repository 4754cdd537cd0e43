//! Stores each job's kind, state, failed attempts and next retry, and the queue and the rate of re-
//! replication.
//!
//! States and retries are separate columns under one key. Many jobs may await a retry while few
//! run, and a scan of the running jobs must not visit the rest.

use super::orders::OrderQueue;
use crate::repair::replica_plan::MOVED;
use dfs_meta::{
    command::{Move, Visit},
    reader::Holes,
};
use dfs_proto::{
    id::{BlockId, MinionId, SessionId},
    minion::Task,
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
    time::Duration,
};

/// The job table.
#[derive(Debug, Default)]
pub struct Jobs {
    /// The progress of running jobs.
    pub(super) states: BTreeMap<Job, State>,
    /// The failures and delays of jobs. An entry outlives the attempt that caused it.
    pub(super) retries: BTreeMap<Job, Retry>,
    /// The blocks that need a [`Job::Replicate`].
    pub(super) backlog: Backlog,
    /// The number of running copies to each minion.
    pub(super) copying: BTreeMap<MinionId, usize>,
    /// The disks of each minion that copies on all of them at once.
    pub disks: BTreeMap<MinionId, usize>,
    /// The orders that minions have yet to finish. A drop needs only its order, and has no job.
    pub orders: OrderQueue,
    /// The re-replication totals so far.
    pub replicated: Replicated,
    /// The blocks in which ended gathers may have left garbage, each with the time of the last work on it.
    pub(super) returning: BTreeMap<BlockId, Duration>,
    /// The recent re-replication rate.
    pub rate: Rate,
}

/// The table's key: a job's kind and subject.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Job {
    Seal(BlockId),
    Punch(BlockId),
    Replicate(BlockId),
    /// The state is stored under the new block, and the retry under the fragmented one.
    Compact(BlockId),
}

/// The progress of a running job.
#[derive(Debug)]
pub(super) enum State {
    /// The replica lengths known so far. `None` means that the replica is absent.
    Measured(BTreeMap<MinionId, Option<u32>>),
    /// The minions in `done` have completed the block's `count`-th punch.
    Punching {
        count: u32,
        done: BTreeSet<MinionId>,
    },
    /// The minion `to` is copying the block.
    Replicating { to: MinionId, since: Duration },
    /// The block is the target of this compaction.
    Compacting(Compaction),
}

/// A job's failed attempts and next retry.
#[derive(Debug, Default)]
pub(super) struct Retry {
    /// Failed attempts by minion.
    pub(super) attempts: BTreeMap<MinionId, u32>,
    /// The most recent delay.
    pub(super) backoff: Duration,
    /// The earliest time of the next attempt.
    pub(super) next: Duration,
}

/// The stage of a compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// A minion is copying the live bytes.
    Copying,
    /// The minion has finished, after this many bytes.
    Copied(u32),
    /// The new block is sealed in the tables, and its replicas have yet to be sealed.
    Sealing,
    /// The compaction failed.
    Failed,
}

/// A running compaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Compaction {
    /// The session that owns the new block.
    pub session: SessionId,
    /// The minion that copies.
    pub by: MinionId,
    /// The first source block, which rests after a failure.
    pub source: BlockId,
    /// For a gather, its stretches. Each says whether the order has all its runs, so that its visit ends.
    pub visits: Vec<(Visit, bool)>,
    /// All source blocks.
    pub sources: BTreeSet<BlockId>,
    /// The source ranges and their offsets in the new block.
    pub moves: Vec<Move>,
    /// The current stage.
    pub stage: Stage,
    /// The time when copying or sealing began.
    pub since: Duration,
}

impl Compaction {
    /// The expected length of the new block.
    pub fn length(&self) -> u32 {
        self.moves.last().map_or(0, |m| m.at + m.from.bytes())
    }
}

/// Re-replication counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Replicated {
    /// Completed copies.
    pub copies: u64,
    /// Bytes in those copies.
    pub bytes: u64,
    /// Failed attempts.
    pub failures: u64,
}

impl Job {
    /// Returns the key range of all jobs of one kind.
    pub(crate) fn all(kind: fn(BlockId) -> Job) -> RangeInclusive<Job> {
        kind(BlockId(0))..=kind(BlockId(u64::MAX))
    }
}

impl Retry {
    /// Counts a failed attempt, and returns the minion's total.
    pub(super) fn count_failure(&mut self, minion: MinionId) -> u32 {
        let attempts = self.attempts.entry(minion).or_default();
        *attempts += 1;
        *attempts
    }

    /// Delays the next attempt.
    pub(super) fn delay(&mut self, backoff: Duration, now: Duration) {
        (self.backoff, self.next) = (backoff, now + backoff);
    }
}

impl Jobs {
    /// Creates a leader's table. `term` must exceed that of every earlier leader.
    pub fn of(term: u64) -> Jobs {
        Jobs {
            orders: OrderQueue::of(term),
            ..Jobs::default()
        }
    }

    /// Whether the job's delay, if any, has passed.
    pub(super) fn is_due(&self, job: Job, now: Duration) -> bool {
        self.retries.get(&job).is_none_or(|retry| retry.next <= now)
    }
}

/// Consecutive failed seals after which a replica is stuck. Each takes a minute on a hung disk.
const ATTEMPTS_MAX: u32 = 3;
/// Maximum blocks whose failed seals are counted.
const FAILING_MAX: usize = 65_536;

impl Jobs {
    /// Returns a block's measured replica lengths. `None` means that the replica is absent.
    pub fn lengths(&self, block: BlockId) -> BTreeMap<MinionId, Option<u32>> {
        match self.states.get(&Job::Seal(block)) {
            Some(State::Measured(lengths)) => lengths.clone(),
            _ => BTreeMap::new(),
        }
    }

    /// Records a minion's measurement.
    pub fn record_length(&mut self, block: BlockId, minion: MinionId, length: Option<u32>) {
        let mut lengths = self.lengths(block);
        lengths.insert(minion, length);
        self.states
            .insert(Job::Seal(block), State::Measured(lengths));
    }

    /// Discards the measurements that reach the sealed `length`, because those replicas must
    /// confirm the seal. Shorter ones remain, and determine the length if no replica confirms.
    pub fn discard_lengths_from(&mut self, block: BlockId, length: u32) {
        if let Some(State::Measured(lengths)) = self.states.get_mut(&Job::Seal(block)) {
            lengths.retain(|_, has| has.unwrap_or(0) < length);
        }
    }

    /// Records a sealed replica. It is whole, so the lengths of shorter ones no longer matter.
    pub(super) fn end_seal(&mut self, block: BlockId, minion: MinionId) {
        self.states.remove(&Job::Seal(block));
        self.reset_attempts(Job::Seal(block), minion);
    }

    /// Counts a failed seal. Returns whether the replica is stuck, which restarts its count.
    pub(super) fn fail_seal(&mut self, block: BlockId, minion: MinionId) -> bool {
        let (job, seals) = (Job::Seal(block), Job::all(Job::Seal));
        // The first comparison usually avoids the scan.
        if self.retries.len() > FAILING_MAX
            && self.retries.range(seals.clone()).count() > FAILING_MAX
        {
            self.retries.retain(|job, _| !seals.contains(job));
        }
        let is_stuck = self.retries.entry(job).or_default().count_failure(minion) >= ATTEMPTS_MAX;
        if is_stuck {
            self.reset_attempts(job, minion);
        }
        is_stuck
    }

    fn reset_attempts(&mut self, job: Job, minion: MinionId) {
        if let Some(retry) = self.retries.get_mut(&job) {
            retry.attempts.remove(&minion);
            if retry.attempts.is_empty() {
                self.retries.remove(&job);
            }
        }
    }
}

impl Jobs {
    /// Orders the punch on those `minions` that have not completed it. Returns whether all have.
    /// A minion that is copying the block is exempt, and gets the order after its copy.
    pub fn advance_punch(&mut self, block: BlockId, holes: &Holes, minions: &[MinionId]) -> bool {
        let (job, count) = (Job::Punch(block), holes.count);
        let done = match self.states.remove(&job) {
            Some(State::Punching { count: last, done }) if last == count => done,
            _ => BTreeSet::new(),
        };
        let mut is_complete = true;
        for minion in minions {
            if !done.contains(minion) && !self.orders.copies(*minion, block) {
                let ranges = holes.ranges.clone();
                self.orders
                    .issue(*minion, block, Task::Punch { count, ranges });
                is_complete = false;
            }
        }
        self.states.insert(job, State::Punching { count, done });
        is_complete
    }

    /// Ends the job, once all minions are done or the block is collected.
    pub fn end_punch(&mut self, block: BlockId) {
        self.states.remove(&Job::Punch(block));
    }

    /// Records that a minion has completed the punch of this `number`, or has nothing to punch.
    pub(super) fn record_punch(&mut self, block: BlockId, minion: MinionId, number: u32) {
        if let Some(State::Punching { count, done }) = self.states.get_mut(&Job::Punch(block))
            && *count == number
        {
            done.insert(minion);
        }
    }
}

/// The queued blocks, including those being copied.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    left: BTreeMap<BlockId, usize>,
    by_urgency: BTreeSet<(usize, BlockId)>,
}

impl Backlog {
    /// Queues a block that has `left` good copies, and returns its previous count.
    pub(crate) fn insert(&mut self, block: BlockId, left: usize) -> Option<usize> {
        let before = self.left(block);
        if before != Some(left) {
            self.remove(block);
            self.left.insert(block, left);
            self.by_urgency.insert((left, block));
        }
        before
    }

    pub(crate) fn remove(&mut self, block: BlockId) {
        if let Some(left) = self.left.remove(&block) {
            self.by_urgency.remove(&(left, block));
        }
    }

    /// Returns the number of good copies of a queued block.
    pub(crate) fn left(&self, block: BlockId) -> Option<usize> {
        self.left.get(&block).copied()
    }

    /// Returns the blocks, fewest copies first.
    pub(crate) fn blocks(&self) -> impl DoubleEndedIterator<Item = BlockId> {
        self.by_urgency.iter().map(|(_, block)| *block)
    }

    pub(crate) fn len(&self) -> usize {
        self.left.len()
    }

    /// The number of blocks that are queued only for rebalancing.
    pub(super) fn rebalancing(&self) -> usize {
        self.by_urgency.range((MOVED, BlockId(0))..).count()
    }
}

/// The length of the window.
const WINDOW: Duration = Duration::from_secs(60);

/// Copies and bytes completed in one second.
#[derive(Clone, Copy, Debug)]
struct Second {
    at: u64,
    copies: u64,
    bytes: u64,
}

/// The window, in buckets of one second.
#[derive(Debug, Default)]
pub struct Rate {
    seconds: VecDeque<Second>,
}

impl Rate {
    /// Records a completed copy.
    pub fn made(&mut self, bytes: u64, now: Duration) {
        let at = now.as_secs();
        self.seconds.retain(|one| at - one.at < WINDOW.as_secs());
        match self.seconds.back_mut() {
            Some(last) if last.at == at => {
                last.copies += 1;
                last.bytes += bytes;
            }
            _ => self.seconds.push_back(Second {
                at,
                copies: 1,
                bytes,
            }),
        }
    }

    fn lately(&self, now: Duration) -> (u64, impl Iterator<Item = &Second>) {
        let at = now.as_secs();
        let lately = self.seconds.iter();
        let lately = lately.filter(move |one| at.saturating_sub(one.at) < WINDOW.as_secs());
        let first = lately.clone().next().map_or(at, |one| one.at);
        (at.saturating_sub(first) + 1, lately)
    }

    /// Returns the rate in bytes per second.
    pub fn bytes(&self, now: Duration) -> u64 {
        let (seconds, lately) = self.lately(now);
        lately.map(|one| one.bytes).sum::<u64>() / seconds
    }

    /// Estimates the time for `copies` more copies. Returns `None` if the window is empty.
    pub fn left(&self, copies: u64, now: Duration) -> Option<Duration> {
        let (seconds, lately) = self.lately(now);
        let made = lately.map(|one| one.copies).sum::<u64>();
        (copies * seconds)
            .checked_div(made)
            .map(Duration::from_secs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn the_rate_covers_the_last_minute() {
        let mut rate = Rate::default();
        assert_eq!((rate.bytes(at(5)), rate.left(10, at(5))), (0, None));
        rate.made(600, at(10));
        rate.made(600, at(10));
        assert_eq!(
            (rate.bytes(at(10)), rate.left(10, at(10))),
            (1200, Some(at(5)))
        );
        rate.made(1200, at(13));
        // Three copies and 2,400 bytes in four seconds.
        assert_eq!(
            (rate.bytes(at(13)), rate.left(3, at(13))),
            (600, Some(at(4)))
        );
        // The rate decays while idle, and old buckets expire.
        assert_eq!(rate.bytes(at(49)), 60);
        assert_eq!(
            (rate.bytes(at(71)), rate.left(1, at(71))),
            (1200 / 59, Some(at(59)))
        );
        assert_eq!((rate.bytes(at(90)), rate.left(1, at(90))), (0, None));
        rate.made(5, at(200));
        assert_eq!((rate.bytes(at(200)), rate.seconds.len()), (5, 1));
    }
}
