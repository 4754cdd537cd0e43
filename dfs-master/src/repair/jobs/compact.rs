//! Compaction jobs: their stages, mutual exclusion and cooldowns.
//!
//! After a restart of the master, an unfinished target is an unreferenced block without a writer.

use super::table::{Compaction, Job, Jobs, Stage, State};
use dfs_proto::id::{BlockId, InodeId, MinionId};
use std::{ops::RangeInclusive, time::Duration};

/// Cooldown for a block whose compaction failed, and for a file that was defragmented.
const COOLDOWN: Duration = Duration::from_secs(300);
/// Maximum cooldown entries of each kind. Beyond that, the oldest entry is evicted.
const COOLDOWNS_MAX: usize = 1024;

impl Jobs {
    /// Whether the block is the target of a compaction.
    pub fn is_compaction_target(&self, block: BlockId) -> bool {
        self.compaction(block).is_some()
    }

    /// Whether the block is a source of a compaction.
    pub fn is_compaction_source(&self, block: BlockId) -> bool {
        self.compactions()
            .any(|(_, one)| one.sources.contains(&block))
    }

    /// Whether a minion is compacting. Each runs one compaction at a time, to limit its disk load.
    pub fn is_compacting(&self, minion: MinionId) -> bool {
        self.compactions().any(|(_, one)| one.by == minion)
    }

    /// Whether a fragmented block may be compacted now.
    pub fn may_compact(&self, source: BlockId, now: Duration) -> bool {
        self.is_due(Job::Compact(source), now) && !self.is_compaction_source(source)
    }

    /// Whether a file may be defragmented now. The cooldown prevents constant defragmentation of a
    /// file that is being written.
    pub fn may_defragment(&self, file: InodeId, now: Duration) -> bool {
        self.is_due(Job::Defragment(file), now)
            && self.compactions().all(|(_, one)| one.file != Some(file))
    }

    /// Returns the compaction into `block`.
    pub fn compaction(&self, block: BlockId) -> Option<&Compaction> {
        match self.states.get(&Job::Compact(block)) {
            Some(State::Compacting(one)) => Some(one),
            _ => None,
        }
    }

    /// Returns the new block, minion, stage and start time of each compaction.
    pub fn compaction_stages(&self) -> Vec<(BlockId, MinionId, Stage, Duration)> {
        self.compactions()
            .map(|(block, one)| (block, one.by, one.stage, one.since))
            .collect()
    }

    /// Records the start of a compaction into `block`.
    pub fn begin_compaction(&mut self, block: BlockId, compaction: Compaction) {
        self.states
            .insert(Job::Compact(block), State::Compacting(compaction));
    }

    /// Records that the new block is sealed in the tables, and restarts the timeout.
    pub fn seal_compaction(&mut self, block: BlockId, now: Duration) {
        if let Some(State::Compacting(one)) = self.states.get_mut(&Job::Compact(block)) {
            (one.stage, one.since) = (Stage::Sealing, now);
        }
    }

    /// Removes and returns a compaction, and starts the cooldown of its file.
    pub fn end_compaction(&mut self, block: BlockId, now: Duration) -> Option<Compaction> {
        let State::Compacting(ended) = self.states.remove(&Job::Compact(block))? else {
            return None;
        };
        if let Some(file) = ended.file {
            let kind = Job::Defragment(InodeId(0))..=Job::Defragment(InodeId(u64::MAX));
            self.start_cooldown(Job::Defragment(file), kind, now);
        }
        Some(ended)
    }

    /// Ends a failed compaction, and also starts the cooldown of its source.
    pub fn abandon_compaction(&mut self, block: BlockId, now: Duration) {
        if let Some(ended) = self.end_compaction(block, now) {
            self.start_cooldown(Job::Compact(ended.source), Job::all(Job::Compact), now);
        }
    }

    /// Sets the stage of the compaction into `block`, if there is one.
    pub(super) fn set_stage(&mut self, block: BlockId, stage: Stage) {
        if let Some(State::Compacting(one)) = self.states.get_mut(&Job::Compact(block)) {
            one.stage = stage;
        }
    }

    fn compactions(&self) -> impl Iterator<Item = (BlockId, &Compaction)> {
        let rows = self.states.range(Job::all(Job::Compact));
        rows.filter_map(|row| match row {
            (Job::Compact(block), State::Compacting(one)) => Some((*block, one)),
            _ => None,
        })
    }

    /// Delays `job`, and bounds the cooldowns in the key range `kind`.
    fn start_cooldown(&mut self, job: Job, kind: RangeInclusive<Job>, now: Duration) {
        let cooldowns = self.retries.range(kind);
        if cooldowns.clone().count() >= COOLDOWNS_MAX
            && let Some((&oldest, _)) = cooldowns.min_by_key(|(_, retry)| retry.next)
        {
            self.retries.remove(&oldest);
        }
        self.retries.entry(job).or_default().delay(COOLDOWN, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::SessionId;
    use std::collections::BTreeSet;

    #[test]
    fn a_compaction_passes_its_stages_and_cools_down_after_a_failure() {
        let (old, new, by, file) = (BlockId(1), BlockId(9), MinionId(3), InodeId(4));
        let mut jobs = Jobs::default();
        let compaction = Compaction {
            session: SessionId(5),
            by,
            source: old,
            file: Some(file),
            sources: BTreeSet::from([old, BlockId(2)]),
            moves: Vec::new(),
            stage: Stage::Copying,
            since: Duration::ZERO,
        };
        let now = Duration::from_secs(1);
        assert!(jobs.may_compact(old, now) && !jobs.is_compacting(by));
        jobs.begin_compaction(new, compaction.clone());
        assert!(!jobs.may_compact(old, now) && jobs.is_compacting(by));
        assert!(jobs.is_compaction_source(BlockId(2)) && !jobs.may_defragment(file, now));
        assert!(jobs.is_compaction_target(new) && !jobs.is_compaction_target(old));
        jobs.set_stage(BlockId(8), Stage::Copied(4));
        jobs.set_stage(new, Stage::Copied(4));
        assert_eq!(jobs.compaction_stages()[0].2, Stage::Copied(4));
        jobs.seal_compaction(new, now);
        assert_eq!(jobs.compaction_stages(), [(new, by, Stage::Sealing, now)]);
        assert!(jobs.end_compaction(new, now).is_some() && jobs.may_compact(old, now));
        assert!(!jobs.may_defragment(file, now) && jobs.may_defragment(file, now + COOLDOWN));
        jobs.begin_compaction(new, compaction);
        jobs.set_stage(new, Stage::Failed);
        assert_eq!(jobs.compaction_stages()[0].2, Stage::Failed);
        jobs.abandon_compaction(new, now);
        assert!(!jobs.may_compact(old, now) && !jobs.is_compacting(by));
        assert!(jobs.may_compact(old, now + COOLDOWN));
    }
}
