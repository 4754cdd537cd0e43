//! Remembers the files whose content other clients have changed lately. Pure.

use dfs_proto::{attr::Attr, id::InodeId};
use lru::LruCache;
use std::{num::NonZeroUsize, time::Duration};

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
