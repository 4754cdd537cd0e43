//! Tracks the last recall of each inode, so that replies requested before it are not cached.

use dfs_proto::id::InodeId;
use lru::LruCache;
use parking_lot::Mutex;
use std::num::NonZeroUsize;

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
