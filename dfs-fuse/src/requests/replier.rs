//! Sends entry and attribute replies to the kernel, with cache timeouts bounded by the lease.
//!
//! Each reply is sent under a [`Dfs::cache_grant`], which holds off recalls, and is recorded. The
//! kernel applies the reply later, and a recall in between must wait for that.

use super::{answer::Refuse, attr, retries};
use crate::{
    caches::{Invalidator, References},
    top,
};
use dfs_client::{CacheGrant, CacheHolder, Dfs, Kept};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
};
use fuser::{
    Errno, FileHandle, FopenFlags, Generation, ReplyAttr, ReplyCreate, ReplyEmpty, ReplyEntry,
    ReplyStatx, StatxAttr,
};
use std::{sync::Arc, time::Duration};

/// A reply that carries the attributes of one inode.
pub(crate) trait AttrReply: Refuse {
    /// Sends attributes that the kernel may cache for `ttl`.
    fn send(self, attr: &Attr, ttl: Duration);
}

impl AttrReply for ReplyAttr {
    fn send(self, attr: &Attr, ttl: Duration) {
        self.attr(&ttl, &attr::to_kernel(attr));
    }
}

impl AttrReply for ReplyStatx {
    fn send(self, attr: &Attr, ttl: Duration) {
        let mut statx = StatxAttr::from(attr::to_kernel(attr));
        statx.btime = Some(statx.attr.crtime);
        self.statx(&ttl, &statx);
    }
}

/// Sends cacheable replies. Clones share all state.
#[derive(Debug, Clone)]
pub(crate) struct Replier {
    pub(crate) dfs: Dfs,
    pub(crate) invalidator: Invalidator,
    pub(crate) references: Arc<References>,
}

impl Replier {
    /// Replies with a positive or negative entry. The kernel caches both.
    pub(crate) fn entry(
        &self,
        reply: ReplyEntry,
        (parent, name): (InodeId, &Name),
        answered: Option<Attr>,
    ) {
        let cache_grant = self.dfs.cache_grant();
        let kept = cache_grant.name_or(parent, name, answered);
        self.reply(reply, (parent, name), (&kept, &cache_grant));
    }

    /// Answers a lookup from the cache. Returns the unused reply on a miss.
    pub(crate) fn try_entry(
        &self,
        reply: ReplyEntry,
        (parent, name): (InodeId, &Name),
    ) -> Option<ReplyEntry> {
        let cache_grant = self.dfs.cache_grant();
        let kept = cache_grant.name(parent, name);
        match kept.or_else(|| cache_grant.hot_name(parent, name)) {
            Some(kept) => {
                self.reply(reply, (parent, name), (&kept, &cache_grant));
                None
            }
            None => Some(reply),
        }
    }

    fn reply(
        &self,
        reply: ReplyEntry,
        (parent, name): (InodeId, &Name),
        (kept, cache_grant): (&Kept, &CacheGrant<'_>),
    ) {
        let directory = kept
            .attr
            .as_ref()
            .filter(|attr| attr.kind == FileKind::Directory);
        let (directory, thread) = (directory.map(|attr| attr.inode), retries::thread());
        if directory.is_some_and(|found| {
            self.invalidator
                .places()
                .has_lost_race(thread, parent, found)
        }) {
            // The entry would give ESTALE. Without it, the master decides on the rename.
            return reply.error(Errno::ENOENT);
        }
        self.invalidator
            .note_lookup(thread, (parent, name.clone()), directory);
        let (mut current, mut attr_for) = (attr::absent(), kept.attr_for);
        if let Some(attr) = &kept.attr {
            let (shown, left) = self.invalidator.presentable(attr, attr_for);
            (current, attr_for) = (attr::to_kernel(&shown), left);
            self.references.add(attr, Some((parent, name)));
        }
        let named = kept.attr.as_ref().map(|attr| attr.inode);
        self.invalidator
            .note_reply([parent].into_iter().chain(named));
        // A lookup also yields the owner, which is recalled only while the attributes are
        // cacheable.
        let name_for = match kept.attr_for.is_zero() {
            // A new size makes the kernel wait for the file's reads, before the name's timeout begins.
            _ if named.is_some_and(|inode| self.dfs.is_open_and_changing(inode)) => Duration::ZERO,
            true => kept.name_for,
            false => kept.name_for.min(kept.attr_for),
        };
        let kind = kept.attr.as_ref().map(|attr| attr.kind);
        let name_for = self.invalidator.grant((parent, name), kind, name_for);
        let generation = Generation(named.map_or(0, |inode| cache_grant.announce(inode)));
        reply.entry_with_ttls(&attr_for, &name_for, &current, generation);
    }

    fn send(&self, reply: impl AttrReply, attr: &Attr, left: Duration) {
        let (shown, left) = self.invalidator.presentable(attr, left);
        reply.send(&shown, left);
    }

    /// Replies to a lookup by id.
    pub(crate) fn found(&self, reply: ReplyEntry, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        let (current, left) = cache_grant.attr_or(answered);
        self.invalidator.note_reply([current.inode]);
        self.references.add(&current, None);
        if current.kind == FileKind::Directory {
            self.invalidator.places().add(current.inode, None, || true);
        }
        let (current, left) = self.invalidator.presentable(&current, left);
        let (name_for, generation) = (
            Duration::ZERO,
            Generation(cache_grant.announce(current.inode)),
        );
        let mut shown = attr::to_kernel(&current);
        shown.ino = top::number(current.inode);
        // fuser sends one number as address and as st_ino, so the kernel must ask for the top's again.
        let left = left * u32::from(shown.ino.0 == current.inode.0);
        reply.entry_with_ttls(&left, &name_for, &shown, generation);
    }

    /// Replies to a create. An O_TMPFILE file has no name.
    pub(crate) fn created(
        &self,
        reply: ReplyCreate,
        (parent, name): (InodeId, Option<&Name>),
        answered: Attr,
        (handle, flags): (FileHandle, FopenFlags),
    ) {
        let cache_grant = self.dfs.cache_grant();
        self.invalidator.note_reply([parent, answered.inode]);
        let (attr, ttl) = match name {
            Some(name) => {
                let kept = cache_grant.name_or(parent, name, Some(answered.clone()));
                let ttl = kept.attr_for.min(kept.name_for);
                (kept.attr.unwrap_or(answered), ttl)
            }
            None => cache_grant.attr_or(answered),
        };
        self.references.add(&attr, name.map(|name| (parent, name)));
        let (attr, ttl) = self.invalidator.presentable(&attr, ttl);
        let grant = |name| self.invalidator.grant((parent, name), Some(attr.kind), ttl);
        let ttl = name.map_or(ttl, grant);
        let generation = Generation(cache_grant.announce(attr.inode));
        reply.created(&ttl, &attr::to_kernel(&attr), generation, handle, flags);
    }

    /// Replies to a rename or exchange. The kernel moves its entries with their old timeouts, so
    /// new names that are not cacheable must be invalidated.
    pub(crate) fn moved(
        &self,
        reply: ReplyEmpty,
        to: (InodeId, &Name),
        from: (InodeId, &Name),
        exchanges: bool,
    ) {
        let cache_grant = self.dfs.cache_grant();
        self.invalidator.note_moved([to, from]);
        for (parent, name) in [to].into_iter().chain(exchanges.then_some(from)) {
            let kept = cache_grant.name(parent, name);
            if kept.is_none_or(|kept| kept.name_for.is_zero()) {
                self.invalidator.forget_name(parent, name);
            }
        }
        reply.ok();
    }

    /// Replies to a getattr.
    pub(crate) fn looked_up(&self, reply: impl AttrReply, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        if cache_grant.is_superseded(answered.inode) {
            return reply.refuse(Errno::ESTALE);
        }
        let (current, left) = cache_grant.attr_or(answered);
        self.send(reply, &current, left);
    }

    /// Replies with the attributes after a change.
    pub(crate) fn attributes(&self, reply: ReplyAttr, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        self.invalidator.note_reply([answered.inode]);
        let (current, left) = cache_grant.attr_or(answered);
        self.send(reply, &current, left);
    }

    /// Answers the getattr of a permission check in a hot directory. Its times may be stale, so the kernel
    /// must not cache it. Returns the unused reply on a miss.
    pub(crate) fn try_permissions<R: AttrReply>(&self, reply: R, inode: InodeId) -> Option<R> {
        let cache_grant = self.dfs.cache_grant();
        let known = cache_grant.permissions(inode);
        let Some(known) = known.filter(|_| !cache_grant.is_superseded(inode)) else {
            return Some(reply);
        };
        self.send(reply, &known, Duration::ZERO);
        None
    }

    /// Answers a getattr from the cache. Returns the unused reply on a miss.
    pub(crate) fn try_attributes<R: AttrReply>(&self, reply: R, inode: InodeId) -> Option<R> {
        let cache_grant = self.dfs.cache_grant();
        match cache_grant
            .attr(inode)
            .filter(|_| !cache_grant.is_superseded(inode))
            .filter(|(attr, _)| !self.invalidator.exposes_padding(inode, attr.size))
        {
            Some((current, left)) => {
                self.send(reply, &current, left);
                None
            }
            None => Some(reply),
        }
    }
}
