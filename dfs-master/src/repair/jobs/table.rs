//! Stores each job's kind, state, failed attempts and next retry.
//!
//! States and retries are separate columns under one key. Many jobs may await a retry while few
//! run, and a scan of the running jobs must not visit the rest.

use super::{backlog::Backlog, orders::OrderQueue, rate::Rate};
use dfs_meta::command::{Move, Visit};
use dfs_proto::id::{BlockId, MinionId, SessionId};
use std::{
    collections::{BTreeMap, BTreeSet},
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
