//! Counts the cache misses in each directory, and decides when to fetch its entries together. Pure.
//!
//! A fetch is due once the misses have cost as much. One that does not end them raises the price of the
//! next, so random lookups and changing directories waste little.

use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    session::acquire::{Acquired, NAMED_MAX},
    view::Cookie,
};
use lru::LruCache;
use std::{num::NonZeroUsize, time::Duration};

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
