//! Remembers what has lately happened to inodes: recalls, remote writes and reused ids. A reply from before a
//! recall is not cached.
//!
//! A cluster that is restored from disk images repeats ids. A client that was away may still have the
//! earlier file open, or a program in the earlier directory. The birth time distinguishes the two.

use dfs_proto::{attr::Attr, id::InodeId};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use std::{collections::BTreeMap, num::NonZeroUsize, time::Duration};

/// Maximum tracked inodes. An evicted recall applies to all inodes.
const INODES_MAX: NonZeroUsize = NonZeroUsize::new(16_384).expect("not zero");

#[derive(Debug)]
struct State {
    inodes: LruCache<InodeId, u64>,
    /// The highest evicted recall number.
    floor: u64,
}

/// The last recall of each inode.
#[derive(Debug)]
pub(crate) struct Recalls(Mutex<State>);

impl Default for Recalls {
    fn default() -> Recalls {
        Recalls(Mutex::new(State {
            inodes: LruCache::new(INODES_MAX),
            floor: 0,
        }))
    }
}

impl Recalls {
    /// Records recall `number` for an inode.
    pub(crate) fn note(&self, inode: InodeId, number: u64) {
        let mut state = self.0.lock();
        if let Some((gone, number)) = state.inodes.push(inode, number)
            && gone != inode
        {
            state.floor = state.floor.max(number);
        }
    }

    /// Whether the inode was not recalled since the recall with this number.
    pub(crate) fn keeps(&self, inode: InodeId, stamp: u64) -> bool {
        let state = self.0.lock();
        let last = state.inodes.peek(&inode).copied();
        stamp >= last.unwrap_or(0).max(state.floor)
    }
}

#[derive(Debug, Default, Clone, Copy)]
struct Reuse {
    generation: u64,
    /// The generation that the cache holder has received.
    announced: u64,
}

/// The reused ids. Nearly always empty.
#[derive(Debug, Default)]
pub(crate) struct ReusedIds(RwLock<BTreeMap<InodeId, Reuse>>);

impl ReusedIds {
    pub(super) fn note(&self, inode: InodeId) {
        tracing::info!(%inode, "the id now belongs to another file; the earlier one's handles fail");
        self.0.write().entry(inode).or_default().generation += 1;
    }

    /// The number of times that an id was reused.
    pub(crate) fn generation(&self, inode: InodeId) -> u64 {
        self.0
            .read()
            .get(&inode)
            .map_or(0, |reuse| reuse.generation)
    }

    /// Like [`ReusedIds::generation`], for the cache holder.
    pub(crate) fn announce(&self, inode: InodeId) -> u64 {
        let generation = self.generation(inode);
        if generation > 0 {
            self.0.write().entry(inode).or_default().announced = generation;
        }
        generation
    }

    /// Whether the cache holder still knows an earlier file by this id.
    pub(crate) fn is_unannounced(&self, inode: InodeId) -> bool {
        self.0
            .read()
            .get(&inode)
            .is_some_and(|reuse| reuse.announced < reuse.generation)
    }
}

const FILES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("is not zero");

/// After this time without a change, a file counts as only read again.
const RECENT: Duration = Duration::from_secs(10);

/// The time of the last recall of each file's content.
#[derive(Debug)]
pub(crate) struct Rewrites(LruCache<InodeId, Duration>);

impl Default for Rewrites {
    fn default() -> Rewrites {
        Rewrites(LruCache::new(FILES_MAX))
    }
}

impl Rewrites {
    pub(crate) fn note(&mut self, inode: InodeId, now: Duration) {
        self.0.put(inode, now);
    }

    /// Whether another client is at work on a file that has been truncated before.
    pub(crate) fn may_shrink(&self, file: &Attr, now: Duration) -> bool {
        file.truncations > 0
            && self
                .0
                .peek(&file.inode)
                .is_some_and(|at| now < *at + RECENT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_evicted_recall_still_rejects_older_replies() {
        let recalls = Recalls::default();
        recalls.note(InodeId(1), 5);
        assert!(!recalls.keeps(InodeId(1), 4) && recalls.keeps(InodeId(1), 5));
        assert!(recalls.keeps(InodeId(2), 0));
        for number in 0..20_000 {
            recalls.note(InodeId(100 + number), 6 + number);
        }
        assert!(!recalls.keeps(InodeId(1), 4));
        assert!(recalls.keeps(InodeId(1), 20_006));
    }
}
