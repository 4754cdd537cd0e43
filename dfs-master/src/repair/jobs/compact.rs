//! Compaction jobs: their stages, mutual exclusion and cooldowns.
//!
//! After a restart of the master, an unfinished target is an unreferenced block without a writer.

use super::table::{Compaction, Job, Jobs, Stage, State};
use dfs_meta::reader::Stretch;
use dfs_proto::{
    id::{BlockId, MinionId},
    timing::COMPACTION_SETTLES,
};
use std::time::Duration;

/// Cooldown for a block whose compaction failed.
const COOLDOWN: Duration = Duration::from_secs(300);
/// Maximum cooldown entries. Beyond that, the oldest entry is evicted.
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

    /// Whether a gather may read a block now. Gathers move different bytes, so they may share one.
    pub fn may_gather(&self, source: BlockId, now: Duration) -> bool {
        let mut whole = self.compactions().filter(|(_, one)| one.visits.is_empty());
        self.is_due(Job::Compact(source), now) && whole.all(|(_, one)| one.source != source)
    }

    /// Whether the order of the compaction into `block` is pending, or has its result.
    pub fn is_ordered(&self, block: BlockId) -> bool {
        self.compaction(block)
            .is_some_and(|one| one.stage != Stage::Copying || self.orders.waits(one.by, block))
    }

    /// The number of running gathers.
    pub fn gathers(&self) -> usize {
        let all = self.compactions();
        all.filter(|(_, one)| !one.visits.is_empty()).count()
    }

    /// Whether a gather takes space that is about to return.
    pub fn borrows_space(&self) -> bool {
        self.gathers() > 0 || !self.returning.is_empty()
    }

    /// Follows the work on the blocks of ended gathers, however slow the disks of the `live` minions are.
    pub fn review_returning(&mut self, live: &[MinionId], now: Duration) {
        let mut returning = std::mem::take(&mut self.returning);
        // The other blocks may be waiting for the same minion.
        let is_compacting = (self.compactions())
            .any(|(_, one)| one.visits.is_empty() && returning.contains_key(&one.source));
        returning.retain(|block, worked| {
            if is_compacting || live.iter().any(|one| self.orders.waits(*one, *block)) {
                *worked = now;
            }
            now < *worked + COMPACTION_SETTLES
        });
        self.returning = returning;
    }

    /// Whether a gather of the stretch is running.
    pub fn is_gathering(&self, stretch: Stretch) -> bool {
        let mut visits = self.compactions().flat_map(|(_, one)| &one.visits);
        visits.any(|(visit, _)| visit.stretch == stretch)
    }

    /// Whether the minion's compaction has this source.
    pub fn reads(&self, minion: MinionId, block: BlockId) -> bool {
        self.compactions()
            .any(|(_, one)| one.by == minion && one.sources.contains(&block))
    }

    /// The earliest time at which a new block that awaits its swap was sealed.
    pub fn sealing_since(&self) -> Option<Duration> {
        let sealing = self
            .compactions()
            .filter(|(_, one)| one.stage == Stage::Sealing);
        sealing.map(|(_, one)| one.since).min()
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

    /// Removes and returns a compaction.
    pub fn end_compaction(&mut self, block: BlockId, now: Duration) -> Option<Compaction> {
        let State::Compacting(ended) = self.states.remove(&Job::Compact(block))? else {
            return None;
        };
        if !ended.visits.is_empty() {
            let blocks = ended.sources.iter().chain([&block]);
            self.returning.extend(blocks.map(|block| (*block, now)));
        }
        Some(ended)
    }

    /// Ends a failed compaction, and starts the cooldown of its source.
    pub fn abandon_compaction(&mut self, block: BlockId, now: Duration) {
        if let Some(ended) = self.end_compaction(block, now) {
            self.start_cooldown(Job::Compact(ended.source), now);
        }
    }

    /// Ends all gathers. Their new blocks become garbage.
    pub fn abandon_gathers(&mut self, now: Duration) {
        let gathers = self.compactions().filter(|(_, one)| !one.visits.is_empty());
        for (block, by) in Vec::from_iter(gathers.map(|(block, one)| (block, one.by))) {
            if self
                .compaction(block)
                .is_some_and(|one| one.stage == Stage::Copying)
            {
                self.orders.withdraw(by, block);
            }
            self.abandon_compaction(block, now);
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

    /// Delays `job`, and bounds the cooldowns.
    fn start_cooldown(&mut self, job: Job, now: Duration) {
        let cooldowns = self.retries.range(Job::all(Job::Compact));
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
    use dfs_meta::command::Visit;
    use dfs_proto::{
        id::{InodeId, SessionId},
        minion::Task,
    };
    use std::collections::BTreeSet;

    const OLD: BlockId = BlockId(1);
    const BY: MinionId = MinionId(3);

    fn compaction(visits: Vec<(Visit, bool)>) -> Compaction {
        Compaction {
            session: SessionId(5),
            by: BY,
            source: OLD,
            visits,
            sources: BTreeSet::from([OLD, BlockId(2)]),
            moves: Vec::new(),
            stage: Stage::Copying,
            since: Duration::ZERO,
        }
    }

    #[test]
    fn a_gather_borrows_space_while_a_live_minion_frees_its_blocks() {
        let (mut jobs, hour) = (Jobs::default(), Duration::from_secs(3600));
        let visit = Visit {
            stretch: Stretch::around(InodeId(7), 0),
            seen: 0,
            is_last: false,
        };
        jobs.begin_compaction(BlockId(8), compaction(vec![(visit, true)]));
        jobs.end_compaction(BlockId(8), Duration::ZERO);
        jobs.begin_compaction(BlockId(9), compaction(Vec::new()));
        jobs.review_returning(&[BY], hour);
        assert!(jobs.borrows_space());
        jobs.end_compaction(BlockId(9), hour);
        jobs.orders.issue(BY, OLD, Task::Drop { placement: 0 });
        jobs.review_returning(&[BY], 2 * hour);
        assert!(jobs.borrows_space());
        jobs.review_returning(&[], 2 * hour + COMPACTION_SETTLES);
        assert!(!jobs.borrows_space());
    }

    #[test]
    fn a_compaction_passes_its_stages_and_cools_down_after_a_failure() {
        let (old, new, by) = (OLD, BlockId(9), BY);
        let (mut jobs, compaction) = (Jobs::default(), compaction(Vec::new()));
        let now = Duration::from_secs(1);
        assert!(jobs.may_compact(old, now) && !jobs.is_compacting(by));
        jobs.begin_compaction(new, compaction.clone());
        assert!(!jobs.may_compact(old, now) && jobs.is_compacting(by));
        assert!(jobs.is_compaction_source(BlockId(2)) && !jobs.may_gather(old, now));
        assert!(jobs.reads(by, old) && !jobs.reads(MinionId(4), old) && !jobs.reads(by, new));
        assert!(jobs.is_compaction_target(new) && !jobs.is_compaction_target(old));
        jobs.set_stage(BlockId(8), Stage::Copied(4));
        jobs.set_stage(new, Stage::Copied(4));
        assert_eq!(jobs.compaction_stages()[0].2, Stage::Copied(4));
        jobs.seal_compaction(new, now);
        assert_eq!(jobs.compaction_stages(), [(new, by, Stage::Sealing, now)]);
        assert_eq!(jobs.sealing_since(), Some(now));
        assert!(jobs.end_compaction(new, now).is_some() && jobs.may_compact(old, now));
        jobs.begin_compaction(new, compaction);
        jobs.set_stage(new, Stage::Failed);
        assert_eq!(jobs.compaction_stages()[0].2, Stage::Failed);
        jobs.abandon_compaction(new, now);
        assert!(!jobs.may_compact(old, now) && !jobs.is_compacting(by));
        assert!(jobs.may_compact(old, now + COOLDOWN));
    }
}
