//! Tracks the content for which the kernel's pages of each file are valid.
//!
//! The kernel may retain the pages of more files than the cache of attributes holds. An evicted file
//! therefore leaves a fingerprint, so that the second pass over a large data set finds its pages.

use super::{Attrs, Known};
use crate::link::Source;
use dfs_proto::{attr::Attr, id::InodeId};
use std::{
    collections::HashMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

/// The fingerprints of one generation. They fill a hash table of 34 MiB.
const GENERATION_MAX: usize = (1 << 21) / 8 * 7;

/// The validity of the kernel's cache at an open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reopened {
    /// Cached pages are valid.
    pub(crate) keep_pages: bool,
    /// Size or data version differs from the cached attributes.
    pub(crate) moved: bool,
}

/// The fingerprints of evicted files with valid pages. A full generation replaces the older one. Pure.
#[derive(Debug, Default)]
pub(super) struct Fingerprints {
    newer: HashMap<InodeId, u64>,
    older: HashMap<InodeId, u64>,
}

/// The times distinguish a file from another one whose id and version a restored master has reused.
fn fingerprint(attr: &Attr) -> u64 {
    let content = (
        attr.data_version,
        attr.size,
        attr.mtime.as_nanos(),
        attr.btime.as_nanos(),
    );
    BuildHasherDefault::<DefaultHasher>::default().hash_one(content)
}

impl Fingerprints {
    pub(super) fn add(&mut self, evicted: &Known) {
        if evicted.pages != Some(evicted.attr.data_version) || evicted.attr.size == 0 {
            return;
        }
        // Removals leave marks, which would make a full table grow.
        if self.newer.len() == self.newer.capacity() && self.newer.len() > GENERATION_MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer
            .insert(evicted.attr.inode, fingerprint(&evicted.attr));
    }

    fn remove(&mut self, inode: InodeId) -> Option<u64> {
        self.newer
            .remove(&inode)
            .or_else(|| self.older.remove(&inode))
    }

    /// Returns the version of the pages of a file that enters the cache again, if they are valid.
    pub(super) fn take(&mut self, attr: &Attr) -> Option<u64> {
        (self.remove(attr.inode)? == fingerprint(attr)).then_some(attr.data_version)
    }
}

impl Attrs {
    /// Caches the attributes after a local commit based on data version `base`. Valid pages stay
    /// valid, because the kernel has seen the same writes.
    pub(crate) fn learn_own(&self, attr: &Attr, base: u64, source: Source, now: Duration) {
        self.learn(attr, source, now);
        let mut inodes = self.inodes.lock();
        if let Some(known) = inodes.get_mut(&attr.inode) {
            let only_ours = attr.data_version == base + 1 || attr.data_version == base;
            if known.pages == Some(base) && only_ours {
                known.pages = Some(attr.data_version);
            }
        }
    }

    /// Caches a file's attributes at open, and checks the kernel's cache against them.
    pub(crate) fn open(&self, attr: &Attr, source: Source, now: Duration) -> Reopened {
        let before = {
            let inodes = self.inodes.lock();
            let known = inodes.peek(&attr.inode);
            known.map(|k| (k.attr.data_version, k.attr.size, k.pages))
        };
        let reopened = Reopened {
            keep_pages: before.is_some_and(|(_, _, pages)| pages == Some(attr.data_version)),
            moved: before
                .is_none_or(|(version, size, _)| (version, size) != (attr.data_version, attr.size)),
        };
        if !reopened.keep_pages {
            self.cache_holder.begins_anew(attr.inode);
        }
        self.open_anew(attr, source, now);
        reopened
    }

    /// Caches the attributes at open of a file that is new, or whose pages are about to be
    /// invalidated.
    pub(crate) fn open_anew(&self, attr: &Attr, source: Source, now: Duration) {
        self.learn(attr, source, now);
        if let Some(known) = self.inodes.lock().get_mut(&attr.inode) {
            known.pages = Some(attr.data_version);
        }
    }

    /// Like [`Attrs::open`], for a file that is held and leased, and thus unchanged. Returns `None`
    /// without a lease.
    pub(crate) fn reopen(&self, inode: InodeId, now: Duration) -> Option<Reopened> {
        let mut inodes = self.inodes.lock();
        let known = inodes.get_mut(&inode)?;
        self.left(known.stamp, known.at, now)?;
        let version = Some(known.attr.data_version);
        let keep_pages = known.pages == version;
        if !keep_pages {
            self.cache_holder.begins_anew(inode);
            known.pages = version;
        }
        let moved = false;
        Some(Reopened { keep_pages, moved })
    }

    /// Whether the kernel's pages are valid for a file that the master has described.
    pub(crate) fn has_pages(&self, attr: &Attr) -> bool {
        self.inodes.lock().peek(&attr.inode).is_some_and(|known| {
            known.pages == Some(attr.data_version) && fingerprint(&known.attr) == fingerprint(attr)
        })
    }

    /// Marks the kernel's pages as stale, so that the next open drops them.
    pub(crate) fn doubt_pages(&self, inode: InodeId) {
        match self.inodes.lock().peek_mut(&inode) {
            Some(known) => known.pages = None,
            None => _ = self.fingerprints.lock().remove(inode),
        }
    }

    /// Like [`Attrs::doubt_pages`], for all inodes.
    pub(crate) fn doubt_all_pages(&self) {
        let mut inodes = self.inodes.lock();
        inodes.iter_mut().for_each(|(_, known)| known.pages = None);
        *self.fingerprints.lock() = Fingerprints::default();
    }
}
