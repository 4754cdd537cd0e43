//! A bounded LRU cache of the open files and indexes of sealed blocks.

use super::block::Block;
use dfs_host::{disk::DiskFile, limits};
use dfs_proto::{
    block_file::Index,
    id::{BlockId, DiskId},
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc};

/// Maximum cached files, if the process may open enough.
const FILES_MAX: NonZeroUsize = NonZeroUsize::new(512).expect("not zero");

/// Memory limit for indexes, in bytes. A single index may exceed it.
const INDEX_BYTES_MAX: usize = 8 << 20;

/// A sealed block's file with its index.
pub(crate) struct Opened {
    /// The disk with the file. A block may have moved since.
    pub(crate) disk: DiskId,
    /// The file.
    pub(crate) file: Arc<dyn DiskFile>,
    /// The piece index.
    pub(crate) index: Index,
}

struct Cache {
    by_block: LruCache<BlockId, Arc<Opened>>,
    weight: usize,
}

/// The most recently used sealed blocks.
pub(crate) struct OpenFiles {
    cache: Mutex<Cache>,
    files_max: usize,
}

impl OpenFiles {
    /// An empty cache.
    pub(crate) fn new() -> OpenFiles {
        OpenFiles {
            cache: Mutex::new(Cache {
                by_block: LruCache::unbounded(),
                weight: 0,
            }),
            files_max: limits::cached_files(FILES_MAX).get(),
        }
    }

    /// Returns a block's open file, if cached.
    pub(crate) fn get(&self, block: &Block) -> Option<Arc<Opened>> {
        let cached = self.cache.lock().by_block.get(&block.id).cloned();
        cached.filter(|opened| opened.disk == block.drive.id)
    }

    /// Inserts an entry and evicts the least recently used ones over the limits.
    pub(crate) fn keep(&self, block: BlockId, opened: Arc<Opened>) {
        let mut cache = self.cache.lock();
        cache.weight += opened.index.weight();
        let mut out = Vec::new();
        out.extend(cache.by_block.push(block, opened));
        cache.weight -= out.first().map_or(0, |(_, old)| old.index.weight());
        while cache.by_block.len() > 1
            && (cache.by_block.len() > self.files_max || cache.weight > INDEX_BYTES_MAX)
        {
            let Some((block, old)) = cache.by_block.pop_lru() else {
                break;
            };
            cache.weight -= old.index.weight();
            out.push((block, old));
        }
        drop(cache);
        // Closing files may block, so it happens outside the lock.
        drop(out);
    }

    /// Evicts a block's entry.
    pub(crate) fn forget(&self, block: BlockId) {
        let mut cache = self.cache.lock();
        let old = cache.by_block.pop(&block);
        cache.weight -= old.as_ref().map_or(0, |old| old.index.weight());
        drop(cache);
        drop(old);
    }
}
