//! Re-replication jobs: their priority, per-disk limit, timeout and retry backoff.

use super::table::{Job, Jobs, State};
use dfs_proto::{
    id::{BlockId, MinionId},
    minion::Task,
    timing::BLOCK_COPY_AWAITED,
};
use std::time::Duration;

/// The initial backoff after a failed copy. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A block with a longer backoff counts as hopeless, because a restarting minion returns sooner.
const HOPEFUL: Duration = Duration::from_secs(20);
/// The initial backoff of a block without an intact replica, which is hopeless at once. Such blocks
/// can be numerous, and must not delay blocks that can still be saved.
const LOST: Duration = Duration::from_secs(40);
/// Maximum pending copies per disk. The limit is low, because more urgent blocks may appear.
const PER_DISK_MAX: usize = 4;
/// Maximum queued blocks. Those with the fewest copies stay; the survey rediscovers the rest.
const BACKLOG_MAX: usize = 100_000;

impl Jobs {
    /// Queues a block that has only `left` good copies.
    pub fn want_copy(&mut self, block: BlockId, left: usize) {
        let before = self.backlog.insert(block, left);
        if before.is_some_and(|before| before < left) {
            // A replica is back and may serve as a new source.
            self.retries.remove(&Job::Replicate(block));
        }
        if self.backlog.len() > BACKLOG_MAX {
            // Evict the first block if it is hopeless, and otherwise the least urgent one.
            let first = self.backlog.blocks().next();
            let hopeless = first.filter(|first| self.is_hopeless(*first));
            if let Some(evicted) = hopeless.or_else(|| self.backlog.blocks().next_back()) {
                self.backlog.remove(evicted);
            }
        }
    }

    /// Removes a block from the backlog. A running copy continues.
    pub fn dequeue_copy(&mut self, block: BlockId) {
        self.backlog.remove(block);
        self.retries.remove(&Job::Replicate(block));
    }

    /// Returns the blocks that are ready to be copied, fewest copies first. Blocks that failed
    /// repeatedly come last, because they may be numerous and unrecoverable.
    pub fn due_copies(&self, now: Duration) -> impl Iterator<Item = BlockId> {
        let due = move |hopeless: bool| {
            self.backlog.blocks().filter(move |block| {
                let job = Job::Replicate(*block);
                self.is_due(job, now)
                    && self.is_hopeless(*block) == hopeless
                    && !self.states.contains_key(&job)
            })
        };
        due(false).chain(due(true))
    }

    /// Chooses the available candidate that has failed least often to copy the block.
    pub fn copy_target(&self, block: BlockId, candidates: &[MinionId]) -> Option<MinionId> {
        // A pending drop order would delete the new copy.
        let available =
            |to: &MinionId| !self.is_at_copy_limit(*to) && !self.orders.waits(*to, block);
        let available = candidates.iter().copied().filter(available);
        available.min_by_key(|to| self.copy_failures(block, *to))
    }

    /// Orders a minion to copy a block, and starts the job if the order fits in its queue.
    pub fn order_copy(&mut self, block: BlockId, to: MinionId, task: Task, now: Duration) {
        if self.orders.issue(to, block, task) {
            let state = State::Replicating { to, since: now };
            if let Some(State::Replicating { to, .. }) =
                self.states.insert(Job::Replicate(block), state)
            {
                *self.copying.entry(to).or_insert(1) -= 1;
            }
            *self.copying.entry(to).or_default() += 1;
        }
    }

    /// Fails the copies that timed out or whose minion `is_gone`, and withdraws their orders.
    /// Returns their blocks and targets.
    pub fn expire_copies(
        &mut self,
        now: Duration,
        is_gone: impl Fn(MinionId) -> bool,
    ) -> Vec<(BlockId, MinionId)> {
        let expired: Vec<_> = self
            .running_copies()
            .filter(|(_, to, since)| {
                now.saturating_sub(*since) > BLOCK_COPY_AWAITED || is_gone(*to)
            })
            .map(|(block, to, _)| (block, to))
            .collect();
        for (block, minion) in &expired {
            self.fail_copy(*block, *minion, now);
            self.orders.withdraw(*minion, *block);
        }
        expired
    }

    /// Returns the numbers of under-replicated blocks, blocks to rebalance, and running copies. The
    /// first two include blocks being copied.
    pub fn copy_counts(&self) -> (usize, usize, usize) {
        let rebalancing = self.backlog.rebalancing();
        let running = self.running_copies().count();
        (self.backlog.len() - rebalancing, rebalancing, running)
    }

    /// Whether any block is queued.
    pub fn has_backlog(&self) -> bool {
        self.backlog.len() > 0
    }

    /// Whether the backlog may have overflowed.
    pub fn is_backlog_large(&self) -> bool {
        self.backlog.len() > BACKLOG_MAX / 2
    }

    /// Whether an under-replicated block is queued that has not failed repeatedly.
    pub fn has_hopeful_repairs(&self) -> bool {
        let mut urgent = self
            .backlog
            .blocks()
            .take(self.backlog.len() - self.backlog.rebalancing());
        urgent.any(|block| !self.is_hopeless(block))
    }

    /// Records a completed copy.
    pub(super) fn end_copy(&mut self, block: BlockId, minion: MinionId, bytes: u32, now: Duration) {
        if self.stop_copy(block, minion) {
            self.replicated.copies += 1;
            self.replicated.bytes += u64::from(bytes);
            self.rate.made(u64::from(bytes), now);
        }
        // The survey queues the block again if it needs more copies.
        self.dequeue_copy(block);
    }

    /// Records a failed copy, and schedules a retry.
    pub(super) fn fail_copy(&mut self, block: BlockId, minion: MinionId, now: Duration) {
        if !self.stop_copy(block, minion) {
            return;
        }
        self.replicated.failures += 1;
        let least = match self.backlog.left(block) {
            Some(0) => LOST,
            _ => BACKOFF_MIN,
        };
        let retry = self.retries.entry(Job::Replicate(block)).or_default();
        retry.count_failure(minion);
        retry.delay((retry.backoff * 2).clamp(least, BACKOFF_MAX), now);
    }

    /// Stops the block's job if this minion runs it. Returns whether the job was stopped.
    pub(super) fn stop_copy(&mut self, block: BlockId, minion: MinionId) -> bool {
        let job = Job::Replicate(block);
        let state = self.states.get(&job);
        let runs = matches!(state, Some(State::Replicating { to, .. }) if *to == minion);
        if runs {
            self.states.remove(&job);
            *self.copying.entry(minion).or_insert(1) -= 1;
        }
        runs
    }

    /// Returns the block, target and start time of each running copy.
    fn running_copies(&self) -> impl Iterator<Item = (BlockId, MinionId, Duration)> {
        let rows = self.states.range(Job::all(Job::Replicate));
        rows.filter_map(|row| match row {
            (Job::Replicate(block), State::Replicating { to, since }) => {
                Some((*block, *to, *since))
            }
            _ => None,
        })
    }

    /// Whether a copy to this minion is running.
    pub fn is_copying(&self, minion: MinionId) -> bool {
        self.copying.get(&minion) > Some(&0)
    }

    fn is_at_copy_limit(&self, minion: MinionId) -> bool {
        let disks = self.disks.get(&minion).map_or(1, |disks| (*disks).max(1));
        self.copying.get(&minion) >= Some(&(PER_DISK_MAX * disks))
    }

    fn copy_failures(&self, block: BlockId, minion: MinionId) -> u32 {
        let retry = self.retries.get(&Job::Replicate(block));
        let attempts = retry.and_then(|retry| retry.attempts.get(&minion));
        attempts.copied().unwrap_or(0)
    }

    fn is_hopeless(&self, block: BlockId) -> bool {
        let retry = self.retries.get(&Job::Replicate(block));
        retry.is_some_and(|retry| retry.backoff > HOPEFUL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::replica_plan::MOVED;
    use dfs_proto::id::SessionId;

    const A: MinionId = MinionId(1);
    const B: MinionId = MinionId(2);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn begin(jobs: &mut Jobs, block: BlockId, to: MinionId, now: Duration) {
        let task = Task::Copy {
            session: SessionId(1),
            length: 7,
            urgent: false,
            sources: vec![(MinionId(3), Vec::new())],
        };
        jobs.order_copy(block, to, task, now);
        assert!(jobs.orders.copies(to, block));
    }

    fn next(jobs: &Jobs, now: Duration) -> Vec<u64> {
        jobs.due_copies(now).map(|block| block.0).collect()
    }

    #[test]
    fn blocks_with_the_fewest_copies_come_first() {
        let mut jobs = Jobs::default();
        for (block, left) in [(1, 2), (2, 1), (3, 2), (4, 0)] {
            jobs.want_copy(BlockId(block), left);
        }
        assert_eq!(next(&jobs, at(0)), [4, 2, 1, 3]);
        jobs.want_copy(BlockId(3), 1);
        jobs.dequeue_copy(BlockId(4));
        assert_eq!(next(&jobs, at(0)), [2, 3, 1]);
        begin(&mut jobs, BlockId(2), A, at(0));
        assert_eq!(
            (next(&jobs, at(0)), jobs.copy_counts()),
            (vec![3, 1], (3, 0, 1))
        );
        jobs.end_copy(BlockId(2), A, 7, at(1));
        assert_eq!((jobs.replicated.bytes, jobs.copy_counts()), (7, (2, 0, 0)));
    }

    #[test]
    fn rebalancing_comes_last_and_is_counted_separately() {
        let mut jobs = Jobs::default();
        jobs.want_copy(BlockId(1), MOVED);
        jobs.want_copy(BlockId(2), 2);
        assert_eq!(
            (next(&jobs, at(0)), jobs.copy_counts()),
            (vec![2, 1], (1, 1, 0))
        );
    }

    #[test]
    fn the_backoff_doubles_with_each_failure() {
        let mut jobs = Jobs::default();
        jobs.want_copy(BlockId(1), 1);
        begin(&mut jobs, BlockId(1), A, at(0));
        jobs.fail_copy(BlockId(1), B, at(0));
        assert_eq!(jobs.copy_counts(), (1, 0, 1), "it is not B that copies");
        jobs.fail_copy(BlockId(1), A, at(0));
        assert!(next(&jobs, at(4)).is_empty() && next(&jobs, at(5)) == [1]);
        begin(&mut jobs, BlockId(1), A, at(5));
        jobs.fail_copy(BlockId(1), A, at(5));
        let failures = [A, B].map(|minion| jobs.copy_failures(BlockId(1), minion));
        assert_eq!(failures, [2, 0]);
        assert!(next(&jobs, at(14)).is_empty() && next(&jobs, at(15)) == [1]);
        begin(&mut jobs, BlockId(1), B, at(15));
        assert_eq!(jobs.expire_copies(at(100), |_| false), []);
        assert_eq!(jobs.expire_copies(at(100), |of| of == B), [(BlockId(1), B)]);
        assert_eq!(jobs.replicated.failures, 3);
        assert!(!jobs.orders.waits(B, BlockId(1)), "the order is withdrawn");
    }

    #[test]
    fn a_block_that_failed_repeatedly_comes_last() {
        let mut jobs = Jobs::default();
        let mut now = Duration::ZERO;
        jobs.want_copy(BlockId(1), 1);
        jobs.want_copy(BlockId(2), 2);
        for order in [[1, 2], [1, 2], [1, 2], [2, 1]] {
            begin(&mut jobs, BlockId(1), A, now);
            jobs.fail_copy(BlockId(1), A, now);
            now += BACKOFF_MAX;
            assert_eq!(next(&jobs, now), order);
        }
    }

    #[test]
    fn a_returning_source_clears_the_backoff() {
        let mut jobs = Jobs::default();
        jobs.want_copy(BlockId(1), 0);
        begin(&mut jobs, BlockId(1), A, at(0));
        jobs.fail_copy(BlockId(1), A, at(0));
        jobs.want_copy(BlockId(1), 0);
        assert!(next(&jobs, at(1)).is_empty());
        jobs.want_copy(BlockId(1), 1);
        assert_eq!(next(&jobs, at(1)), [1]);
    }

    #[test]
    fn a_drop_order_cancels_a_pending_copy() {
        let mut jobs = Jobs::default();
        jobs.want_copy(BlockId(1), 1);
        begin(&mut jobs, BlockId(1), A, at(0));
        jobs.stop_copy(BlockId(1), B);
        assert_eq!(jobs.copy_counts(), (1, 0, 1));
        jobs.stop_copy(BlockId(1), A);
        assert_eq!((next(&jobs, at(0)), jobs.replicated.failures), (vec![1], 0));
    }

    #[test]
    fn pending_copies_per_disk_are_limited() {
        let mut jobs = Jobs::default();
        for block in 0..4 {
            assert!(!jobs.is_at_copy_limit(A));
            jobs.want_copy(BlockId(block), 1);
            begin(&mut jobs, BlockId(block), A, at(0));
        }
        assert!(jobs.is_at_copy_limit(A) && !jobs.is_at_copy_limit(B));
        jobs.disks.insert(A, 2);
        assert!(!jobs.is_at_copy_limit(A));
        jobs.disks.clear();
        jobs.end_copy(BlockId(0), A, 7, at(1));
        assert!(!jobs.is_at_copy_limit(A));
    }
}
