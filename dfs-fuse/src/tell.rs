//! Telling the kernel names and attributes, and for how long it may keep them.
//!
//! Each is told while nothing can be recalled ([`Dfs::cache_grant`]), and noted: the kernel takes it in a
//! moment later, and what is recalled in that moment has to be forgotten twice (see `forget`).

use crate::{
    answer::Refuse,
    attr,
    forget::{Invalidator, References},
};
use dfs_client::{Dfs, Kept};
use dfs_proto::{attr::Attr, id::InodeId, name::Name};
use fuser::{
    FileHandle, FopenFlags, Generation, ReplyAttr, ReplyCreate, ReplyEmpty, ReplyEntry, ReplyStatx,
    StatxAttr,
};
use std::{sync::Arc, time::Duration};

/// Inode ids are never given out twice, so that a generation never changes.
pub(crate) const GENERATION: Generation = Generation(0);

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

/// Tells the kernel. Clones share everything.
#[derive(Debug, Clone)]
pub(crate) struct Teller {
    pub(crate) dfs: Dfs,
    pub(crate) invalidator: Invalidator,
    pub(crate) references: Arc<References>,
}

impl Teller {
    /// What a name was answered to name, or that it names nothing, which the kernel keeps too.
    pub(crate) fn entry(
        &self,
        reply: ReplyEntry,
        (parent, name): (InodeId, &Name),
        answered: Option<Attr>,
    ) {
        let cache_grant = self.dfs.cache_grant();
        let kept = cache_grant.name_or(parent, name, answered);
        self.reply(reply, (parent, name), &kept);
    }

    /// What a name names, if that is at hand; the reply is given back if it is not.
    pub(crate) fn entry_at_hand(
        &self,
        reply: ReplyEntry,
        (parent, name): (InodeId, &Name),
    ) -> Option<ReplyEntry> {
        let cache_grant = self.dfs.cache_grant();
        match cache_grant.name(parent, name) {
            Some(kept) => {
                self.reply(reply, (parent, name), &kept);
                None
            }
            None => Some(reply),
        }
    }

    fn reply(&self, reply: ReplyEntry, (parent, name): (InodeId, &Name), kept: &Kept) {
        if let Some(attr) = &kept.attr {
            self.references.add(attr, Some((parent, name)));
        }
        let named = kept.attr.as_ref().map(|attr| attr.inode);
        self.invalidator.tells([parent].into_iter().chain(named));
        let told = kept
            .attr
            .as_ref()
            .map_or_else(attr::absent, attr::to_kernel);
        // Who goes by a name finds whose it is, too: that is recalled as long as the attributes may be kept.
        let name_for = match kept.attr_for.is_zero() {
            true => kept.name_for,
            false => kept.name_for.min(kept.attr_for),
        };
        reply.entry_with_ttls(&kept.attr_for, &name_for, &told, GENERATION);
    }

    /// An inode that was not found by a name.
    pub(crate) fn found(&self, reply: ReplyEntry, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        let (told, left) = cache_grant.attr_or(answered);
        self.invalidator.tells([told.inode]);
        self.references.add(&told, None);
        let name_for = Duration::ZERO;
        reply.entry_with_ttls(&left, &name_for, &attr::to_kernel(&told), GENERATION);
    }

    /// A file that was made and opened; O_TMPFILE gives it no name.
    pub(crate) fn created(
        &self,
        reply: ReplyCreate,
        (parent, name): (InodeId, Option<&Name>),
        answered: Attr,
        (handle, flags): (FileHandle, FopenFlags),
    ) {
        let cache_grant = self.dfs.cache_grant();
        self.invalidator.tells([parent, answered.inode]);
        let (attr, ttl) = match name {
            Some(name) => {
                let kept = cache_grant.name_or(parent, name, Some(answered.clone()));
                let ttl = kept.attr_for.min(kept.name_for);
                (kept.attr.unwrap_or(answered), ttl)
            }
            None => cache_grant.attr_or(answered),
        };
        self.references.add(&attr, name.map(|name| (parent, name)));
        reply.created(&ttl, &attr::to_kernel(&attr), GENERATION, handle, flags);
    }

    /// A name was moved, and perhaps another in exchange. The kernel moves what it knew of them
    /// along, for as long as it was told that it may keep it: where it may not keep the new names,
    /// it has to look them up again.
    pub(crate) fn moved(
        &self,
        reply: ReplyEmpty,
        (parent, name): (InodeId, &Name),
        (other_parent, other_name): (InodeId, Option<&Name>),
    ) {
        let cache_grant = self.dfs.cache_grant();
        let other = other_name.is_none_or(|name| cache_grant.name(other_parent, name).is_some());
        if !other || cache_grant.name(parent, name).is_none() {
            self.invalidator.name(parent, name);
            if let Some(name) = other_name {
                self.invalidator.name(other_parent, name);
            }
        }
        reply.ok();
    }

    /// Attributes that were asked for.
    pub(crate) fn looked_up(&self, reply: impl AttrReply, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        let (told, left) = cache_grant.attr_or(answered);
        reply.send(&told, left);
    }

    /// Attributes after a change.
    pub(crate) fn attributes(&self, reply: ReplyAttr, answered: Attr) {
        let cache_grant = self.dfs.cache_grant();
        self.invalidator.tells([answered.inode]);
        let (told, left) = cache_grant.attr_or(answered);
        reply.send(&told, left);
    }

    /// Attributes, if they are at hand; the reply is given back if they are not.
    pub(crate) fn attributes_at_hand<R: AttrReply>(&self, reply: R, inode: InodeId) -> Option<R> {
        let cache_grant = self.dfs.cache_grant();
        match cache_grant.attr(inode) {
            Some((told, left)) => {
                reply.send(&told, left);
                None
            }
            None => Some(reply),
        }
    }
}
