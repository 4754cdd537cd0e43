//! Seal jobs: the measured lengths of a block's replicas, and their failed seals.

use super::table::{Job, Jobs, State};
use dfs_proto::id::{BlockId, MinionId};
use std::collections::BTreeMap;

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
