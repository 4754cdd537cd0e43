//! Decides when to acquire inodes ahead of a program, and how many. Pure.
//!
//! Round trips that an acquisition could have saved earn credit, and so do uses of acquired inodes.
//! Each acquired inode costs one. A walk over a tree thus gets ever larger acquisitions, and useless
//! ones add little to the round trips that paid for them.

use dfs_proto::{
    id::InodeId,
    session::acquire::{ACQUIRED_MAX, Intent},
};
use std::time::Duration;

const MISS_CREDIT: i64 = 2;
const NETWORK_CREDIT: i64 = 10;
const USE_CREDIT: i64 = 4;
const CREDIT_MAX: i64 = 2 * ACQUIRED_MAX as i64;
/// The cost of the request itself, which is also the credit that it needs: eight misses.
const REQUEST_COST: i64 = 16;
/// The fewest inodes that a request asks for.
const INODES_MIN: u32 = 32;
/// The first and the largest debt after an acquisition was refused, or recalled before it paid off.
const DEBTS: (i64, i64) = (8, 128);
/// The uses with which an acquisition has paid off.
const USES_MIN: u32 = 8;
/// The previewed inodes that one use justifies, and the unjustified ones that end the credit for a network.
const PREVIEWED_PER_USE: u32 = 16;
const UNUSED_MAX: u32 = 256;
/// Misses in so many directories reveal a walk over a tree.
const WALK_DIRECTORIES: usize = 4;
/// The pause after which a program starts without credit.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The demand for acquisitions of one intent.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    credit: i64,
    /// The debt of the last setback, and the uses since then.
    debt: i64,
    uses: u32,
    /// The previewed inodes that no use has justified.
    unused: u32,
    active: Duration,
    /// The last directories with a miss, newest first.
    directories: Vec<InodeId>,
}

/// The demand of each intent.
#[derive(Debug, Default)]
pub(crate) struct Demands {
    read: Demand,
    change: Demand,
}

impl Demands {
    pub(crate) fn of(&mut self, intent: Intent) -> &mut Demand {
        match intent {
            Intent::Read => &mut self.read,
            Intent::Change => &mut self.change,
        }
    }
}

impl Demand {
    fn earn(&mut self, credit: i64, now: Duration) {
        if now > self.active + PAUSE_MAX {
            *self = Demand::default();
        }
        self.credit = self.credit.saturating_add(credit).min(CREDIT_MAX);
        self.active = now;
    }

    /// Counts a use of an acquired inode.
    pub(crate) fn used(&mut self, now: Duration) {
        self.earn(USE_CREDIT, now);
        self.uses = self.uses.saturating_add(1);
        self.unused = self.unused.saturating_sub(PREVIEWED_PER_USE);
    }

    /// Adds the cost of a round trip across a network, before [`Demand::missed`]. Contention and
    /// useless previews end this credit.
    pub(crate) fn waited(&mut self, now: Duration) {
        let pays = self.debt == 0 && self.unused < UNUSED_MAX;
        self.earn(if pays { NETWORK_CREDIT } else { 0 }, now);
    }

    /// Makes the next miss worth an acquisition, for a caller with many changes that backs off by itself.
    pub(crate) fn insist(&mut self, now: Duration) {
        self.earn(0, now);
        self.credit = self.credit.max(REQUEST_COST);
    }

    /// Counts a miss. If an acquisition is due, returns its size, and for a walk the previous
    /// directory.
    pub(crate) fn missed(
        &mut self,
        directory: InodeId,
        now: Duration,
    ) -> Option<(u32, Option<InodeId>)> {
        self.earn(MISS_CREDIT, now);
        self.directories.retain(|known| *known != directory);
        self.directories.insert(0, directory);
        self.directories.truncate(WALK_DIRECTORIES);
        let previous = (self.directories.len() == WALK_DIRECTORIES).then(|| self.directories[1]);
        let most = u32::try_from(self.credit)
            .ok()?
            .clamp(INODES_MIN, ACQUIRED_MAX);
        (self.credit >= REQUEST_COST).then_some((most, previous))
    }

    /// Pays for an acquisition of so many inodes.
    pub(crate) fn acquired(&mut self, inodes: u32) {
        match inodes {
            0 => self.contended(),
            _ => self.credit -= REQUEST_COST + i64::from(inodes),
        }
    }

    /// Pays for a preview of `sent` inodes, of which the client knew all but the `new` ones.
    pub(crate) fn previewed(&mut self, sent: u32, new: u32) {
        self.unused = (self.unused + sent).min(2 * UNUSED_MAX);
        self.acquired(new);
    }

    /// Backs off, because another client uses the same inodes. The debt doubles while that recurs soon.
    pub(crate) fn contended(&mut self) {
        self.debt = match std::mem::take(&mut self.uses) {
            USES_MIN.. => 0,
            _ => (self.debt * 2).clamp(DEBTS.0, DEBTS.1),
        };
        self.credit = -self.debt;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the misses and the acquired inodes of 10,000 operations, if at most `useful` inodes of
    /// each acquisition are used.
    fn run(useful: u32, pause: Duration) -> (u32, u32) {
        let (mut demand, mut left, mut misses, mut acquired) = (Demand::default(), 0, 0, 0);
        for now in (0..10_000).map(|step| pause * step) {
            misses += u32::from(left == 0);
            if left == 0
                && let Some((most, _)) = demand.missed(InodeId(5), now)
            {
                demand.acquired(most);
                (left, acquired) = (most.min(useful), acquired + most);
            }
            if left > 0 {
                left -= 1;
                demand.used(now);
            }
        }
        (misses, acquired)
    }

    #[test]
    fn work_in_a_few_directories_does_not_spread_to_their_siblings() {
        let mut demand = Demand::default();
        let mut previous = |directory| demand.missed(InodeId(directory), Duration::ZERO)?.1;
        assert!((0..99).all(|miss| previous(miss % 3).is_none()));
        assert_eq!(previous(7), Some(InodeId(2)));
    }

    #[test]
    fn only_repeated_early_recalls_delay_the_next_acquisition() {
        let mut demand = Demand::default();
        let mut misses_after = |uses| {
            (0..uses).for_each(|_| demand.used(Duration::ZERO));
            demand.contended();
            (1..).find(|_| demand.missed(InodeId(5), Duration::ZERO).is_some())
        };
        let misses = [8, 7, 0, 0, 0, 0, 0, 8].map(&mut misses_after);
        assert_eq!(misses, [8, 12, 16, 24, 40, 72, 72, 8].map(Some));
    }

    #[test]
    fn previews_across_a_network_become_rare_if_only_the_missed_file_is_used() {
        let (mut demand, mut sent) = (Demand::default(), 0);
        for _ in 0..10_000 {
            demand.waited(Duration::ZERO);
            if let Some((most, _)) = demand.missed(InodeId(5), Duration::ZERO) {
                demand.previewed(most, most);
                demand.used(Duration::ZERO);
                sent += most;
            }
        }
        assert!(sent < 20_000, "{sent}");
    }

    #[test]
    fn acquisitions_grow_with_their_use_and_stay_small_without() {
        let busy = Duration::from_millis(1);
        assert!(run(u32::MAX, busy).0 < 40);
        assert!(run(1, busy).1 < 15_000);
        assert_eq!(run(u32::MAX, PAUSE_MAX * 2).1, 0);
    }
}
