//! The blocks that want one more copy, and the copies under way. Soft state of the leader: the survey
//! finds again what is forgotten with it.

use super::{replica_plan::MOVED, rate::Rate};
use dfs_proto::id::{BlockId, MinionId};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A block that could not be copied is left alone for so long, and longer each time.
const REST: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_secs(300);
/// One that was left alone for longer is hopeless: a minion that starts anew is back sooner.
const HOPEFUL: Duration = Duration::from_secs(20);
/// Of a block without a good copy little is to be hoped for from the beginning: there may be very many, and others
/// have some to lose.
const LOST: Duration = Duration::from_secs(40);
/// A minion may take so long for a copy: longer than it gives itself.
const COPY_MAX: Duration = Duration::from_secs(500);
/// Orders of copies that wait for one minion, at the most: others may be more endangered by the time
/// that it has carried them out.
const OF_ONE_MINION: usize = 4;
/// Blocks that are remembered as wanting a copy, at the most: those with the fewest. The survey finds
/// the others again.
const WANTING_MAX: usize = 100_000;

/// A copy that is being made.
#[derive(Clone, Copy, Debug)]
struct Replication {
    to: MinionId,
    since: Duration,
}

#[derive(Clone, Debug, Default)]
struct Rest {
    until: Duration,
    last: Duration,
    /// Who could not, and how often.
    failed: BTreeMap<MinionId, u32>,
}

/// What was done so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Replicated {
    /// Copies made.
    pub copies: u64,
    /// Bytes in them.
    pub bytes: u64,
    /// Attempts that came to nothing.
    pub failures: u64,
}

/// What wants a copy, and what gets one.
#[derive(Debug, Default)]
pub struct Replications {
    wanting: BTreeMap<BlockId, usize>,
    /// The same, by how few copies are left.
    queue: BTreeSet<(usize, BlockId)>,
    under_way: BTreeMap<BlockId, Replication>,
    resting: BTreeMap<BlockId, Rest>,
    /// What was done so far.
    pub replicated: Replicated,
    /// How fast.
    pub rate: Rate,
}

impl Replications {
    /// A block has so few good copies `left` that it wants one more.
    pub fn want(&mut self, block: BlockId, left: usize) {
        let before = self.wanting.insert(block, left);
        if before == Some(left) {
            return;
        }
        if let Some(before) = before {
            self.queue.remove(&(before, block));
            if before < left {
                // Another copy is back: there may be a source that there was not.
                self.resting.remove(&block);
            }
        }
        self.queue.insert((left, block));
        if self.wanting.len() > WANTING_MAX {
            // One that is hopeless, if the first is.
            let hopeless = |(_, first): &&(usize, BlockId)| {
                let rest = self.resting.get(first);
                rest.is_some_and(|rest| rest.last > HOPEFUL)
            };
            let first = self.queue.first().filter(hopeless).copied();
            if let Some(one) = first.or_else(|| self.queue.last().copied()) {
                self.queue.remove(&one);
                self.wanting.remove(&one.1);
            }
        }
    }

    /// It wants none.
    pub fn unwant(&mut self, block: BlockId) {
        if let Some(left) = self.wanting.remove(&block) {
            self.queue.remove(&(left, block));
        }
        self.resting.remove(&block);
    }

    /// Those that want a copy and get none yet, the most endangered first; but after all others those that
    /// could not be copied a few times: they may be many, and hopeless.
    pub fn next(&self, now: Duration) -> impl Iterator<Item = BlockId> {
        let waiting = move |hopeless: bool| {
            let all = self.queue.iter().map(|(_, block)| *block);
            all.filter(move |block| {
                let rest = self.resting.get(block);
                let rests = rest.is_some_and(|rest| rest.until > now);
                let is_hopeless = rest.is_some_and(|rest| rest.last > HOPEFUL);
                is_hopeless == hopeless && !rests && !self.under_way.contains_key(block)
            })
        };
        waiting(false).chain(waiting(true))
    }

    /// Whether a minion has enough to do.
    pub fn is_busy(&self, minion: MinionId) -> bool {
        let mut of_it = self.under_way.values().filter(|one| one.to == minion);
        of_it.nth(OF_ONE_MINION - 1).is_some()
    }

    /// How often a minion could not copy the block: who could not the least is to try.
    pub fn failures(&self, block: BlockId, minion: MinionId) -> u32 {
        let rest = self.resting.get(&block);
        rest.map_or(0, |rest| rest.failed.get(&minion).copied().unwrap_or(0))
    }

    /// A minion is ordered to copy a block.
    pub fn begin(&mut self, block: BlockId, to: MinionId, now: Duration) {
        self.under_way.insert(block, Replication { to, since: now });
    }

    /// It has.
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
        // What it wants now the survey says.
        self.unwant(block);
    }

    /// It could not; the block is tried again later.
    pub fn fail(&mut self, block: BlockId, minion: MinionId, now: Duration) {
        let ours = |one: &Replication| one.to == minion;
        if !self.under_way.get(&block).is_some_and(ours) {
            return;
        }
        self.under_way.remove(&block);
        self.replicated.failures += 1;
        let rest = self.resting.entry(block).or_default();
        let least = match self.wanting.get(&block) {
            Some(0) => LOST,
            _ => REST,
        };
        rest.last = (rest.last * 2).clamp(least, REST_MAX);
        rest.until = now + rest.last;
        *rest.failed.entry(minion).or_default() += 1;
    }

    /// A minion has dropped what it had of a block: a copy that it was to make is not under way any more.
    pub fn dropped(&mut self, block: BlockId, minion: MinionId) {
        if self
            .under_way
            .get(&block)
            .is_some_and(|one| one.to == minion)
        {
            self.under_way.remove(&block);
        }
    }

    /// Gives up on those that take too long, or whose minion `is_gone`; answers which, and where.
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

    /// How many want a copy, those that get one among them; how many have all and are to be elsewhere;
    /// and how many get a copy.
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
    fn the_most_endangered_come_first() {
        let mut replications = Replications::default();
        for (block, left) in [(1, 2), (2, 1), (3, 2), (4, 0)] {
            replications.want(BlockId(block), left);
        }
        assert_eq!(next(&replications, at(0)), [4, 2, 1, 3]);
        replications.want(BlockId(3), 1);
        replications.unwant(BlockId(4));
        assert_eq!(next(&replications, at(0)), [2, 3, 1]);
        replications.begin(BlockId(2), A, at(0));
        assert_eq!(
            (next(&replications, at(0)), replications.counts()),
            (vec![3, 1], (3, 0, 1))
        );
        replications.end(BlockId(2), A, 7, at(1));
        assert_eq!((replications.replicated.bytes, replications.counts()), (7, (2, 0, 0)));
    }

    #[test]
    fn what_only_moves_comes_last_and_is_counted_apart() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), MOVED);
        replications.want(BlockId(2), 2);
        assert_eq!(
            (next(&replications, at(0)), replications.counts()),
            (vec![2, 1], (1, 1, 0))
        );
    }

    #[test]
    fn what_fails_rests_longer_each_time() {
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
        assert_eq!(replications.give_up(at(100), |of| of == B), [(BlockId(1), B)]);
        assert_eq!(replications.replicated.failures, 3);
    }

    #[test]
    fn one_that_failed_often_waits_for_all_others() {
        let mut replications = Replications::default();
        let mut now = Duration::ZERO;
        replications.want(BlockId(1), 1);
        replications.want(BlockId(2), 2);
        for order in [[1, 2], [1, 2], [1, 2], [2, 1]] {
            replications.begin(BlockId(1), A, now);
            replications.fail(BlockId(1), A, now);
            now += REST_MAX;
            assert_eq!(next(&replications, now), order);
        }
    }

    #[test]
    fn what_gets_a_source_back_rests_no_longer() {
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
    fn a_copy_whose_place_an_order_to_drop_took_is_not_waited_for() {
        let mut replications = Replications::default();
        replications.want(BlockId(1), 1);
        replications.begin(BlockId(1), A, at(0));
        replications.dropped(BlockId(1), B);
        assert_eq!(replications.counts(), (1, 0, 1));
        replications.dropped(BlockId(1), A);
        assert_eq!((next(&replications, at(0)), replications.replicated.failures), (vec![1], 0));
    }

    #[test]
    fn a_minion_is_given_a_few_at_a_time() {
        let mut replications = Replications::default();
        for block in 0..4 {
            assert!(!replications.is_busy(A));
            replications.want(BlockId(block), 1);
            replications.begin(BlockId(block), A, at(0));
        }
        assert!(replications.is_busy(A) && !replications.is_busy(B));
    }
}
