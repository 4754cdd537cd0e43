//! Decides when to fetch metadata ahead of a program, and how much. Pure.
//!
//! Round trips that an acquisition could have saved earn credit, and so do uses of acquired inodes.
//! Each acquired inode costs one. A walk over a tree thus gets ever larger acquisitions, and useless
//! ones add little to the round trips that paid for them.
//!
//! A fetch of a whole directory is due once its misses have cost as much. One that does not end them raises
//! the price of the next, so random lookups and changing directories waste little.

use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    session::acquire::{ACQUIRED_MAX, Acquired, Intent, NAMED_MAX},
    view::Cookie,
};
use lru::LruCache;
use std::{num::NonZeroUsize, time::Duration};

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

const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// The time after a fetch from which the next one has its first price again.
const BACKOFF: Duration = Duration::from_secs(60);

/// The misses without a survey after an empty reply.
const REFUSAL_DEBT: u32 = 3;

/// A way to fetch many entries of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fetch {
    /// All entries with their attributes, and perhaps the neighbouring directories.
    Survey,
    /// All names, which answers the lookups of absent ones.
    Names,
    /// The next pages with their attributes, in the background.
    Pages,
}

#[derive(Debug, Default)]
struct Directory {
    misses: u32,
    /// How often the price has doubled, and the time of the last fetch.
    doublings: u32,
    at: Duration,
    /// Whether the last miss was for an absent name.
    was_absent: bool,
    /// The start of the next page, and whether pages are being fetched.
    after: Cookie,
    is_paging: bool,
    /// The subdirectories that no survey has listed.
    unlisted: Vec<InodeId>,
    /// Whether one of those has had a miss.
    is_entered: bool,
}

/// The directories with recent misses.
#[derive(Debug)]
pub(crate) struct Misses {
    directories: LruCache<InodeId, Directory>,
    /// The misses to ignore.
    debt: u32,
}

impl Default for Misses {
    fn default() -> Misses {
        Misses {
            directories: LruCache::new(DIRECTORIES_MAX),
            debt: 0,
        }
    }
}

impl Misses {
    /// Counts a miss. If a fetch that costs `price` misses is due, returns the start of the next page.
    pub(crate) fn missed(
        &mut self,
        inode: InodeId,
        (fetch, price): (Fetch, u32),
        now: Duration,
    ) -> Option<Cookie> {
        if fetch == Fetch::Survey && self.debt > 0 {
            self.debt -= 1;
            return None;
        }
        let known = self
            .directories
            .get_or_insert_mut(inode, Directory::default);
        if now > known.at + BACKOFF {
            known.doublings = 0;
        }
        known.misses = known.misses.saturating_add(1);
        let (factor, doublings) = match fetch {
            // Only another client's change brings a miss after a survey.
            Fetch::Survey => (2u32.saturating_pow(known.doublings), 3),
            Fetch::Pages => (2u32.saturating_pow(known.doublings), 1),
            // Acquisitions back off by themselves.
            Fetch::Names => (1, 0),
        };
        if known.is_paging || known.misses < price.saturating_mul(factor) {
            return None;
        }
        (known.misses, known.at, known.is_paging) = (0, now, fetch == Fetch::Pages);
        known.doublings += doublings;
        Some(known.after)
    }

    /// Records the answer to a miss.
    pub(crate) fn answered(&mut self, inode: InodeId, is_absent: bool) {
        self.directories
            .get_or_insert_mut(inode, Directory::default)
            .was_absent = is_absent;
    }

    /// Whether the last miss was for an absent name.
    pub(crate) fn was_absent(&self, inode: InodeId) -> bool {
        self.directories
            .peek(&inode)
            .is_some_and(|known| known.was_absent)
    }

    /// Records the end of a fetch of pages. The next one starts `after` this cookie.
    pub(crate) fn paged(&mut self, inode: InodeId, after: Cookie, has_helped: bool) {
        if let Some(known) = self.directories.peek_mut(&inode) {
            (known.misses, known.after, known.is_paging) = (0, after, false);
            if has_helped {
                known.doublings = 0;
            }
        }
    }

    /// Returns a directory and its unlisted siblings, if it is the second of them with a miss.
    pub(crate) fn walked(&mut self, inode: InodeId, parent: InodeId) -> Option<Vec<InodeId>> {
        let parent = self.directories.get_mut(&parent)?;
        let at = parent.unlisted.iter().position(|one| *one == inode)?;
        parent.unlisted.rotate_left(at);
        let is_walk = std::mem::replace(&mut parent.is_entered, true);
        is_walk.then(|| parent.unlisted.iter().copied().take(NAMED_MAX).collect())
    }

    /// Backs off, because another client uses the directory, and perhaps its whole tree.
    pub(crate) fn refused(&mut self) {
        self.debt = REFUSAL_DEBT;
    }

    /// Records a directory of a reply.
    pub(crate) fn listed(&mut self, item: &Acquired, parent: Option<InodeId>) {
        if let Some(parent) = parent.and_then(|parent| self.directories.peek_mut(&parent)) {
            parent.unlisted.retain(|one| *one != item.attr.inode);
        }
        let entries = item.listing.iter().flat_map(|listing| &listing.entries);
        let known = self
            .directories
            .get_or_insert_mut(item.attr.inode, Directory::default);
        known.unlisted = entries
            .filter(|entry| entry.kind == FileKind::Directory)
            .map(|entry| entry.inode)
            .collect();
        known.is_entered = false;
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

    #[test]
    fn surveys_of_a_changing_directory_become_rare() {
        let mut misses = Misses::default();
        let mut is_due = |now| misses.missed(InodeId(5), (Fetch::Survey, 1), now).is_some();
        let due = (1..1000).filter(|_| is_due(Duration::ZERO));
        assert_eq!(Vec::from_iter(due), [1, 9, 73, 585]);
        assert!(is_due(BACKOFF * 2));
    }

    #[test]
    fn useless_listings_become_rare() {
        let miss = |all: &mut Misses| all.missed(InodeId::ROOT, (Fetch::Pages, 16), Duration::ZERO);
        let listings = |has_helped| {
            let (mut misses, mut count) = (Misses::default(), 0);
            for _ in 0..1600 {
                if let Some(after) = miss(&mut misses) {
                    assert!(after == count && (0..99).all(|_| miss(&mut misses).is_none()));
                    count += 1;
                    misses.paged(InodeId::ROOT, count, has_helped);
                }
            }
            count
        };
        assert_eq!((listings(true), listings(false)), (100, 6));
    }
}
