//! The inode ids that have passed to another file.
//!
//! A cluster that is restored from disk images repeats ids. A client that was away may still have the
//! earlier file open, or a program in the earlier directory. The birth time distinguishes the two.

use dfs_proto::id::InodeId;
use parking_lot::RwLock;
use std::collections::BTreeMap;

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
