//! Decides when a miss fetches its whole directory, and when the tree around it too. Pure.

use dfs_proto::{
    attr::FileKind,
    id::InodeId,
    session::{acquire::Acquired, distance::NAMED_MAX},
};
use lru::LruCache;
use std::{num::NonZeroUsize, time::Duration};

const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// The time after a survey in which the next one needs more misses. Others then change the directory.
const BACKOFF: Duration = Duration::from_secs(60);

/// The misses without a survey after an empty reply.
const REFUSAL_DEBT: u32 = 3;

#[derive(Debug, Default)]
struct Directory {
    misses: u32,
    /// The recent surveys, and the time of the last one.
    surveys: u32,
    at: Duration,
    /// The subdirectories that no survey has listed.
    unlisted: Vec<InodeId>,
    /// Whether one of those has had a miss.
    is_entered: bool,
}

/// The directories with recent misses.
#[derive(Debug)]
pub(crate) struct Surveys {
    directories: LruCache<InodeId, Directory>,
    /// The misses to ignore.
    debt: u32,
}

impl Default for Surveys {
    fn default() -> Surveys {
        Surveys {
            directories: LruCache::new(DIRECTORIES_MAX),
            debt: 0,
        }
    }
}

impl Surveys {
    /// Counts a miss, and returns whether a survey is due. The first one takes `needed` misses.
    pub(crate) fn missed(&mut self, inode: InodeId, needed: u32, now: Duration) -> bool {
        if self.debt > 0 {
            self.debt -= 1;
            return false;
        }
        let known = self
            .directories
            .get_or_insert_mut(inode, Directory::default);
        if now > known.at + BACKOFF {
            known.surveys = 0;
        }
        known.misses += 1;
        let is_due = known.misses >= needed.saturating_mul(8u32.saturating_pow(known.surveys));
        if is_due {
            (known.misses, known.surveys, known.at) = (0, known.surveys + 1, now);
        }
        is_due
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
        let mut surveys = Surveys::default();
        let due = (1..1000).filter(|_| surveys.missed(InodeId(5), 1, Duration::ZERO));
        assert_eq!(Vec::from_iter(due), [1, 9, 73, 585]);
        assert!(surveys.missed(InodeId(5), 1, BACKOFF * 2));
    }
}
