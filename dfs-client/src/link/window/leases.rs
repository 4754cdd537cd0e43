//! Tracks the inodes whose changes the client may defer: those that it created with a write lease
//! and has not released since (W1). Pure.

use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
};
use lru::LruCache;
use std::{
    collections::{HashMap, hash_map},
    time::Duration,
};

/// Maximum idle time and count of leased inodes other than files. The time is short: if this client
/// dies, readers of those inodes wait for its lease to expire.
const IDLE_MAX: Duration = Duration::from_secs(30);
const UNOPENED_MAX: usize = 16_384;

/// The write leases that allow deferred changes.
#[derive(Debug)]
pub(crate) struct WriteLeases {
    /// The log index of each inode's last synchronous change. A prediction needs attributes that are
    /// at least as new.
    changed_at: HashMap<InodeId, u64>,
    /// The last use of each leased directory and symbolic link. The file table closes regular files.
    unopened: LruCache<InodeId, Duration>,
    /// Released directories and symbolic links, which the master still counts as open.
    closable: Vec<InodeId>,
    /// The number of synchronous changes in flight, by inode.
    excluded: HashMap<InodeId, u32>,
    /// Counts the releases of all leases.
    generation: u64,
}

impl Default for WriteLeases {
    fn default() -> WriteLeases {
        WriteLeases {
            changed_at: HashMap::new(),
            unopened: LruCache::unbounded(),
            closable: Vec::new(),
            excluded: HashMap::new(),
            generation: 0,
        }
    }
}

impl WriteLeases {
    /// Adds the lease of an inode that was created at log index `index`, or 0 if deferred.
    pub(crate) fn add(&mut self, attr: &Attr, index: u64, now: Duration) {
        self.changed_at.insert(attr.inode, index);
        if attr.kind != FileKind::File {
            self.unopened.put(attr.inode, now);
        }
    }

    pub(crate) fn holds(&self, inode: InodeId) -> bool {
        self.changed_at.contains_key(&inode)
    }

    /// Returns the lowest log index of usable attributes, if changes of `inode` can be deferred now.
    pub(crate) fn usable_from(&self, inode: InodeId) -> Option<u64> {
        let index = self.changed_at.get(&inode)?;
        (!self.excluded.contains_key(&inode)).then_some(*index)
    }

    /// Records a deferred change of an inode. Its removal releases a directory or symbolic link.
    pub(crate) fn note_use(&mut self, attr: &Attr, now: Duration) {
        if let Some(used) = self.unopened.get_mut(&attr.inode) {
            *used = now;
            if attr.links == 0 {
                self.release(attr.inode);
            }
        }
    }

    /// Stops deferring changes of an inode.
    pub(crate) fn release(&mut self, inode: InodeId) {
        self.changed_at.remove(&inode);
        if self.unopened.pop(&inode).is_some() {
            self.closable.push(inode);
        }
    }

    /// Stops deferring changes of all inodes, including those whose lease is still in flight.
    pub(crate) fn release_all(&mut self) {
        self.generation += 1;
        self.changed_at.clear();
        self.closable
            .extend(self.unopened.iter().map(|(inode, _)| *inode));
        self.unopened.clear();
    }

    /// A lease is void if this number changed between its request and its reply.
    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// Queues inodes for [`WriteLeases::take_closable`].
    pub(crate) fn close_later(&mut self, inodes: impl IntoIterator<Item = InodeId>) {
        self.closable.extend(inodes);
    }

    /// Releases idle leases, and returns up to `most` inodes to close at the master.
    pub(crate) fn take_closable(&mut self, most: usize, now: Duration) -> Vec<InodeId> {
        while let Some((&inode, &used)) = self.unopened.peek_lru()
            && (used + IDLE_MAX <= now || self.unopened.len() > UNOPENED_MAX)
        {
            self.release(inode);
        }
        self.closable
            .split_off(self.closable.len().saturating_sub(most))
    }

    pub(crate) fn has_closable(&self) -> bool {
        !self.closable.is_empty() || self.unopened.len() > UNOPENED_MAX
    }

    pub(super) fn exclude(&mut self, inode: InodeId) {
        *self.excluded.entry(inode).or_default() += 1;
    }

    pub(super) fn readmit(&mut self, inode: InodeId) {
        if let hash_map::Entry::Occupied(mut count) = self.excluded.entry(inode) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
            }
        }
    }

    /// Records a synchronous change of an inode at log index `index`.
    pub(super) fn note_changed(&mut self, inode: InodeId, index: u64) {
        if let Some(changed_at) = self.changed_at.get_mut(&inode) {
            *changed_at = index.max(*changed_at);
        }
    }
}
