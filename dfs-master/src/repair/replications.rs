//! The re-replication queue: blocks that need another copy, running copies, and retry backoff.
//!
//! This is soft state of the leader. The survey rebuilds it after a restart.

use super::{rate::Rate, replica_plan::MOVED};
use dfs_proto::id::{BlockId, MinionId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The initial backoff after a failed copy. It doubles with each failure.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// A block with a longer backoff counts as hopeless, because a restarting minion returns sooner.
const HOPEFUL: Duration = Duration::from_secs(20);
/// The initial backoff of a block without an intact replica, which is hopeless at once. Such blocks
/// can be numerous, and must not delay blocks that can still be saved.
const LOST: Duration = Duration::from_secs(40);
/// The timeout of a copy. It exceeds the minion's own timeout.
const COPY_MAX: Duration = Duration::from_secs(500);
/// Maximum pending copies per minion. The limit is low, because more urgent blocks may appear.
const PER_MINION_MAX: usize = 4;
/// Maximum queued blocks. Those with the fewest copies stay; the survey rediscovers the rest.
const WANTING_MAX: usize = 100_000;

/// A running copy.
#[derive(Clone, Copy, Debug)]
struct Replication {
    to: MinionId,
    since: Duration,
}

#[derive(Clone, Debug, Default)]
struct Backoff {
    until: Duration,
    last: Duration,
    /// Failure counts by target minion.
    failed: BTreeMap<MinionId, u32>,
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

/// The queued and running re-replications.
#[derive(Debug, Default)]
pub struct Replications {
    wanting: BTreeMap<BlockId, usize>,
    /// The blocks of `wanting`, ordered by their remaining copies.
    queue: BTreeSet<(usize, BlockId)>,
    under_way: BTreeMap<BlockId, Replication>,
    backoffs: BTreeMap<BlockId, Backoff>,
    /// The totals so far.
    pub replicated: Replicated,
    /// The recent rate.
    pub rate: Rate,
}

impl Replications {
    /// Queues a block that has only `left` good copies.
    pub fn want(&mut self, block: BlockId, left: usize) {
        let before = self.wanting.insert(block, left);
        if before == Some(left) {
            return;
        }
        if let Some(before) = before {
            self.queue.remove(&(before, block));
            if before < left {
                // A replica is back and may serve as a new source.
                self.backoffs.remove(&block);
            }
        }
        self.queue.insert((left, block));
        if self.wanting.len() > WANTING_MAX {
            // Evict the first block if it is hopeless, and otherwise the least urgent one.
            let hopeless = |(_, first): &&(usize, BlockId)| {
                let backoff = self.backoffs.get(first);
                backoff.is_some_and(|backoff| backoff.last > HOPEFUL)
            };
            let first = self.queue.first().filter(hopeless).copied();
            if let Some(one) = first.or_else(|| self.queue.last().copied()) {
                self.queue.remove(&one);
                self.wanting.remove(&one.1);
            }
        }
    }

    /// Removes a block from the queue.
    pub fn dequeue(&mut self, block: BlockId) {
        if let Some(left) = self.wanting.remove(&block) {
            self.queue.remove(&(left, block));
        }
        self.backoffs.remove(&block);
    }

    /// Returns the blocks that are ready to be copied, fewest copies first. Blocks that failed
    /// repeatedly come last, because they may be numerous and unrecoverable.
    pub fn next(&self, now: Duration) -> impl Iterator<Item = BlockId> {
        let waiting = move |hopeless: bool| {
            let all = self.queue.iter().map(|(_, block)| *block);
            all.filter(move |block| {
                let backoff = self.backoffs.get(block);
                let backing_off = backoff.is_some_and(|backoff| backoff.until > now);
                let is_hopeless = backoff.is_some_and(|backoff| backoff.last > HOPEFUL);
                is_hopeless == hopeless && !backing_off && !self.under_way.contains_key(block)
            })
        };
        waiting(false).chain(waiting(true))
    }

    /// Whether a minion has reached its limit of pending copies.
    pub fn is_busy(&self, minion: MinionId) -> bool {
        let mut of_it = self.under_way.values().filter(|one| one.to == minion);
        of_it.nth(PER_MINION_MAX - 1).is_some()
    }

    /// Returns how often a minion failed to copy the block. The one with the fewest failures tries
    /// next.
    pub fn failures(&self, block: BlockId, minion: MinionId) -> u32 {
        let backoff = self.backoffs.get(&block);
        backoff.map_or(0, |backoff| {
            backoff.failed.get(&minion).copied().unwrap_or(0)
        })
    }

    /// Records that a minion was ordered to copy a block.
    pub fn begin(&mut self, block: BlockId, to: MinionId, now: Duration) {
        self.under_way.insert(block, Replication { to, since: now });
    }

    /// Records a completed copy.
    pub fn end(&mut self, block: BlockId, minion: MinionId, bytes: u32, now: Duration) {
        if self
            .under_way
            .get(&block)
            .is_some_and(|one| one.to == minion)
        {
            self.under_way.remove(&block);
            self.replicated.copies += 1;
            self.replicated.bytes += u64::from(bytes);
            self.rate.made(u64::from(bytes), now);
        }
        // The survey queues the block again if it needs more copies.
        self.dequeue(block);
    }

    /// Records a failed copy, and schedules a retry.
    pub fn fail(&mut self, block: BlockId, minion: MinionId, now: Duration) {
        let ours = |one: &Replication| one.to == minion;
        if !self.under_way.get(&block).is_some_and(ours) {
            return;
        }
        self.under_way.remove(&block);
        self.replicated.failures += 1;
        let backoff = self.backoffs.entry(block).or_default();
        let least = match self.wanting.get(&block) {
            Some(0) => LOST,
            _ => BACKOFF_MIN,
        };
        backoff.last = (backoff.last * 2).clamp(least, BACKOFF_MAX);
        backoff.until = now + backoff.last;
        *backoff.failed.entry(minion).or_default() += 1;
    }

    /// Records that a minion dropped its replica, which cancels its pending copy of the block.
    pub fn dropped(&mut self, block: BlockId, minion: MinionId) {
        if self
            .under_way
            .get(&block)
            .is_some_and(|one| one.to == minion)
        {
            self.under_way.remove(&block);
        }
    }

    /// Fails the copies that timed out or whose minion `is_gone`. Returns their blocks and targets.
    pub fn give_up(
        &mut self,
        now: Duration,
        is_gone: impl Fn(MinionId) -> bool,
    ) -> Vec<(BlockId, MinionId)> {
        let late = |one: &Replication| now.saturating_sub(one.since) > COPY_MAX || is_gone(one.to);
        let all = self.under_way.iter().filter(|(_, one)| late(one));
        let late: Vec<_> = all.map(|(block, one)| (*block, one.to)).collect();
        for (block, minion) in &late {
            self.fail(*block, *minion, now);
        }
        late
    }

    /// Returns the numbers of under-replicated blocks, blocks to rebalance, and running copies. The
    /// first two include blocks being copied.
    pub fn counts(&self) -> (usize, usize, usize) {
        let moved = self.queue.range((MOVED, BlockId(0))..).count();
        let wanting = self.wanting.len() - moved;
        (wanting, moved, self.under_way.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: MinionId = MinionId(1);
    const B: MinionId = MinionId(2);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn next(replications: &Replications, now: Duration) -> Vec<u64> {
        replications.next(now).map(|block| block.0).collect()
    }

    #[test]
    fn blocks_with_the_fewest_copies_come_first() {
        let mut replications = Replications::default();
        for (block, left) in [(1, 2), (2, 1), (3, 2), (4, 0)] {
            replications.want(BlockId(block), left);
        }
        assert_eq!(next(&replications, at(0)), [4, 2, 1, 3]);
        replications.want(BlockId(3), 1);
        replications.dequeue(BlockId(4));
        assert_eq!(next(&replications, at(0)), [2, 3, 1]);
        replications.begin(BlockId(2), A, at(0));
        assert_eq!(
            (next(&replications, at(0)), replications.counts()),
            (vec![3, 1], (3, 0, 1))
        );
        replications.end(BlockId(2), A, 7, at(1));
        assert_eq!(
            (replications.replicated.bytes, replications.counts()),
            (7, (2, 0, 0))
        );
    }

    #[test]
    fn rebalancing_comes_last_and_is_counted_separately() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), MOVED);
        replications.want(BlockId(2), 2);
        assert_eq!(
            (next(&replications, at(0)), replications.counts()),
            (vec![2, 1], (1, 1, 0))
        );
    }

    #[test]
    fn the_backoff_doubles_with_each_failure() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), 1);
        replications.begin(BlockId(1), A, at(0));
        replications.fail(BlockId(1), B, at(0));
        assert_eq!(replications.counts(), (1, 0, 1), "it is not B that copies");
        replications.fail(BlockId(1), A, at(0));
        assert!(next(&replications, at(4)).is_empty() && next(&replications, at(5)) == [1]);
        replications.begin(BlockId(1), A, at(5));
        replications.fail(BlockId(1), A, at(5));
        let failures = [A, B].map(|minion| replications.failures(BlockId(1), minion));
        assert_eq!(failures, [2, 0]);
        assert!(next(&replications, at(14)).is_empty() && next(&replications, at(15)) == [1]);
        replications.begin(BlockId(1), B, at(15));
        assert_eq!(replications.give_up(at(100), |_| false), []);
        assert_eq!(
            replications.give_up(at(100), |of| of == B),
            [(BlockId(1), B)]
        );
        assert_eq!(replications.replicated.failures, 3);
    }

    #[test]
    fn a_block_that_failed_repeatedly_comes_last() {
        let mut replications = Replications::default();
        let mut now = Duration::ZERO;
        replications.want(BlockId(1), 1);
        replications.want(BlockId(2), 2);
        for order in [[1, 2], [1, 2], [1, 2], [2, 1]] {
            replications.begin(BlockId(1), A, now);
            replications.fail(BlockId(1), A, now);
            now += BACKOFF_MAX;
            assert_eq!(next(&replications, now), order);
        }
    }

    #[test]
    fn a_returning_source_clears_the_backoff() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), 0);
        replications.begin(BlockId(1), A, at(0));
        replications.fail(BlockId(1), A, at(0));
        replications.want(BlockId(1), 0);
        assert!(next(&replications, at(1)).is_empty());
        replications.want(BlockId(1), 1);
        assert_eq!(next(&replications, at(1)), [1]);
    }

    #[test]
    fn a_drop_order_cancels_a_pending_copy() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), 1);
        replications.begin(BlockId(1), A, at(0));
        replications.dropped(BlockId(1), B);
        assert_eq!(replications.counts(), (1, 0, 1));
        replications.dropped(BlockId(1), A);
        assert_eq!(
            (next(&replications, at(0)), replications.replicated.failures),
            (vec![1], 0)
        );
    }

    #[test]
    fn pending_copies_per_minion_are_limited() {
        let mut replications = Replications::default();
        for block in 0..4 {
            assert!(!replications.is_busy(A));
            replications.want(BlockId(block), 1);
            replications.begin(BlockId(block), A, at(0));
        }
        assert!(replications.is_busy(A) && !replications.is_busy(B));
    }
}
