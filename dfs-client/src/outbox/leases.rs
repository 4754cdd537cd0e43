//! Tracks the inodes whose changes the client may defer: those that it created or acquired with a
//! write lease, and has not released since (W1). Pure.

use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
};
use lru::LruCache;
use std::{
    collections::{HashMap, HashSet, hash_map},
    time::Duration,
};

/// Maximum idle time and count of leased inodes other than files. The time is short: if this client
/// dies, readers of those inodes wait for its lease to expire.
const IDLE_MAX: Duration = Duration::from_secs(30);
const UNOPENED_MAX: usize = 16_384;

/// Maximum idle time of an acquired inode. It is shorter still, because other clients know the inode.
pub(crate) const ACQUIRED_IDLE_MAX: Duration = Duration::from_secs(2);

/// The write lease of one inode.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Terms {
    /// The log index of the grant or the last synchronous change, or 0 for a deferred creation. A
    /// prediction needs attributes that are at least as new.
    pub(crate) changed_at: u64,
    /// The directory of the nearest quota that counts the inode.
    pub(crate) quota: Option<InodeId>,
    /// The inode existed before the lease.
    pub(crate) is_acquired: bool,
}

/// The write leases that allow deferred changes.
#[derive(Debug)]
pub(crate) struct WriteLeases {
    terms: HashMap<InodeId, Terms>,
    /// Like `unopened`, for acquired inodes.
    acquired: LruCache<InodeId, Duration>,
    /// During an acquisition: the inodes that were recalled or changed since its request (W7).
    disturbed: Option<HashSet<InodeId>>,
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
            terms: HashMap::new(),
            acquired: LruCache::unbounded(),
            disturbed: None,
            unopened: LruCache::unbounded(),
            closable: Vec::new(),
            excluded: HashMap::new(),
            generation: 0,
        }
    }
}

impl WriteLeases {
    pub(crate) fn add(&mut self, attr: &Attr, terms: Terms, now: Duration) {
        self.terms.insert(attr.inode, terms);
        match (attr.kind, terms.is_acquired) {
            (FileKind::File, _) => {}
            (_, false) => _ = self.unopened.put(attr.inode, now),
            (_, true) => {
                self.closable.retain(|inode| *inode != attr.inode);
                self.acquired.put(attr.inode, now);
            }
        }
    }

    pub(crate) fn holds(&self, inode: InodeId) -> bool {
        self.terms.contains_key(&inode)
    }

    pub(crate) fn is_acquired(&self, inode: InodeId) -> bool {
        self.terms
            .get(&inode)
            .is_some_and(|terms| terms.is_acquired)
    }

    /// Returns the lease of an inode, if its changes can be deferred now.
    pub(crate) fn usable(&self, inode: InodeId) -> Option<Terms> {
        let terms = self.terms.get(&inode)?;
        (!self.excluded.contains_key(&inode)).then_some(*terms)
    }

    /// Records a deferred change of an inode. Its removal releases a directory or symbolic link.
    pub(crate) fn note_use(&mut self, attr: &Attr, now: Duration) {
        let is_acquired = self.is_acquired(attr.inode);
        let uses = if is_acquired {
            &mut self.acquired
        } else {
            &mut self.unopened
        };
        if let Some(used) = uses.get_mut(&attr.inode) {
            *used = now;
            if attr.links == 0 {
                self.release(attr.inode);
            }
        }
    }

    /// Stops deferring changes of an inode.
    pub(crate) fn release(&mut self, inode: InodeId) {
        self.disturb(inode);
        self.terms.remove(&inode);
        if self
            .unopened
            .pop(&inode)
            .or(self.acquired.pop(&inode))
            .is_some()
        {
            self.closable.push(inode);
        }
    }

    /// Stops deferring changes of all inodes, including those whose lease is still in flight.
    pub(crate) fn release_all(&mut self) {
        self.generation += 1;
        self.terms.clear();
        for uses in [&mut self.unopened, &mut self.acquired] {
            self.closable.extend(uses.iter().map(|(inode, _)| *inode));
            uses.clear();
        }
    }

    /// Releases the acquired directories and symbolic links whose last use was no later than `until`.
    pub(crate) fn release_acquired(&mut self, until: Duration) {
        while let Some((&inode, &used)) = self.acquired.peek_lru()
            && used <= until
        {
            self.release(inode);
        }
    }

    pub(crate) fn has_acquired(&self) -> bool {
        !self.acquired.is_empty()
    }

    pub(crate) fn begin_acquisition(&mut self) {
        self.disturbed = Some(self.excluded.keys().copied().collect());
    }

    /// Returns the inodes whose write leases in the reply are void.
    pub(crate) fn end_acquisition(&mut self) -> HashSet<InodeId> {
        self.disturbed.take().unwrap_or_default()
    }

    fn disturb(&mut self, inode: InodeId) {
        if let Some(disturbed) = &mut self.disturbed {
            disturbed.insert(inode);
        }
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
        if let Some(until) = now.checked_sub(ACQUIRED_IDLE_MAX) {
            self.release_acquired(until);
        }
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
        self.disturb(inode);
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
        self.disturb(inode);
        if let Some(terms) = self.terms.get_mut(&inode) {
            terms.changed_at = index.max(terms.changed_at);
        }
    }
}
