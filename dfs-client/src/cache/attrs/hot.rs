//! Caches the facts about a hot directory that need no lease on all of it.
//!
//! - Its permissions have a lease of their own.
//! - The lease of its parent covers its name.
//! - The lease of a file covers a name that this client has given to it.

use super::Attrs;
use crate::{cache::recalls::Recalls, link::Source};
use dfs_proto::{id::InodeId, name::Name, view::Permissions};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, time::Duration};

const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(256).expect("not zero");

/// The permissions of hot directories, each with its reply's source and time.
#[derive(Debug)]
pub(super) struct Permitted {
    known: Mutex<LruCache<InodeId, (Permissions, Source, Duration)>>,
    /// This client's own changes, which the master does not recall.
    changes: Recalls,
}

impl Permitted {
    pub(super) fn new() -> Permitted {
        Permitted {
            known: Mutex::new(LruCache::new(DIRECTORIES_MAX)),
            changes: Recalls::default(),
        }
    }
}

/// A local change that may alter a directory's permissions. Its end invalidates them, also in replies in flight.
pub(crate) struct Altering<'a>(&'a Attrs, InodeId);

impl Drop for Altering<'_> {
    fn drop(&mut self) {
        let Altering(attrs, inode) = *self;
        attrs.permitted.changes.note(inode, attrs.lease.recall());
    }
}

impl Attrs {
    /// Returns a directory's leased permissions, with their source.
    pub(crate) fn permissions(
        &self,
        inode: InodeId,
        now: Duration,
    ) -> Option<(Permissions, Source)> {
        let (permissions, source, at) = self.permitted.known.lock().get(&inode)?.clone();
        let keeps = |stamp: &u64| {
            self.recalls.keeps(inode, *stamp) && self.permitted.changes.keeps(inode, *stamp)
        };
        self.left(source.stamp.filter(keeps), at, now)?;
        Some((permissions, source))
    }

    pub(crate) fn learn_permissions(
        &self,
        inode: InodeId,
        found: Permissions,
        source: Source,
        now: Duration,
    ) {
        self.permitted.known.lock().put(inode, (found, source, now));
    }

    /// Hold the result during a change of an inode's mode, owner or ACL.
    pub(crate) fn altering(&self, inode: InodeId) -> Altering<'_> {
        Altering(self, inode)
    }

    /// The stamp and the start of an inode's lease. That of a directory covers the names in later replies.
    pub(crate) fn lease_of(&self, inode: InodeId, now: Duration) -> Option<(u64, Duration)> {
        let inodes = self.inodes.lock();
        let known = inodes.peek(&inode)?;
        self.left(known.stamp, known.at, now)?;
        Some((known.stamp?, known.at))
    }

    /// How long the cache holder may use a name under its file's lease, if that lasts. Only a recall of
    /// the directory reaches the cache holder's entry.
    pub(super) fn bound_for(
        &self,
        (parent, file): (InodeId, InodeId),
        stamp: u64,
        now: Duration,
    ) -> Option<Duration> {
        let left = self.attr(parent, now).map(|(_, left)| left);
        self.recalls
            .keeps(file, stamp)
            .then(|| left.unwrap_or_default())
    }

    /// Puts a name that change `index` has made under its file's lease, unless it has that of its directory.
    pub(crate) fn bind_name(
        &self,
        (parent, name): (InodeId, &Name),
        (file, index): (InodeId, u64),
        stamp: Option<u64>,
    ) {
        if let Some(named) = self.names.lock().peek_mut(&(parent, name.clone()))
            && (named.inode, named.index, named.stamp) == (Some(file), index, None)
        {
            (named.stamp, named.is_of_file) = (stamp, true);
        }
    }
}
