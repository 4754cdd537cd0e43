//! Cache grants: hand metadata to the kernel without racing against lease recalls.
//!
//! Hold a [`CacheGrant`] while handing the cache holder data that it may cache. A concurrent recall
//! waits for the grant, so its invalidation arrives after the data.

use crate::{
    error::Error,
    fs::Dfs,
    link::{Reply, Source, ask},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    error::FsError,
    id::InodeId,
    name::Name,
};
use parking_lot::RwLockReadGuard;
use std::time::Duration;

/// A lookup result with its cache lifetimes. Zero forbids caching.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Kept {
    /// The attributes, or `None` if the name is absent.
    pub attr: Option<Attr>,
    /// Cache lifetime of the attributes.
    pub attr_for: Duration,
    /// Cache lifetime of the name.
    pub name_for: Duration,
}

/// An access-control list returned by the master.
#[derive(Debug, Clone)]
pub struct FoundAcl {
    /// The list, encoded as an extended attribute.
    pub bytes: Bytes,
    inode: InodeId,
    source: Source,
}

/// A guard that blocks recalls. Hold it briefly, and never across a wait.
pub struct CacheGrant<'a> {
    dfs: &'a Dfs,
    now: Duration,
    _gate: RwLockReadGuard<'a, ()>,
}

impl Dfs {
    /// Blocks recalls while the caller hands out cacheable data.
    pub fn cache_grant(&self) -> CacheGrant<'_> {
        CacheGrant {
            dfs: self,
            now: self.now(),
            _gate: self.core.gate.read(),
        }
    }

    /// Whether a file has a handle here, and another client may have changed its content lately.
    pub fn is_open_and_changing(&self, inode: InodeId) -> bool {
        self.table
            .get(inode)
            .is_some_and(|file| file.is_open_and_changing())
    }

    /// Whether another client is likely to truncate this file soon.
    pub fn may_shrink(&self, file: &Attr) -> bool {
        self.core.rewrites.lock().may_shrink(file, self.now())
    }

    /// Returns the access ACL of a directory that has no lease, or `None` for its absence. The outer
    /// `None` means that [`Dfs::getattr`] and [`Dfs::acl`] must answer.
    pub async fn hot_acl(&self, inode: InodeId) -> Option<Option<FoundAcl>> {
        let (permissions, source) = self.hot_permissions(inode).await?;
        Some(permissions.acl.map(|bytes| FoundAcl {
            bytes,
            inode,
            source,
        }))
    }

    /// Fetches an access-control list that the inode's attributes announce. Returns `None` if it
    /// has been removed since.
    pub async fn acl(&self, inode: InodeId, kind: AclKind) -> Result<Option<FoundAcl>, Error> {
        let name = Bytes::from_static(kind.name());
        let master = &self.core.master;
        let asked = ask!(master, "an access-control list", getxattr(inode, name));
        match asked.await {
            Ok(Reply { source, answer, .. }) => Ok(Some(FoundAcl {
                bytes: answer,
                inode,
                source,
            })),
            Err(Error::Refused(FsError::NoAttribute)) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl CacheGrant<'_> {
    /// A successor could not invalidate what the cache holder has from this process (J3).
    fn limit(&self, lifetime: Duration) -> Duration {
        match self.dfs.core.is_leaving() {
            true => Duration::ZERO,
            false => lifetime,
        }
    }

    /// Returns an inode's attributes and their cache lifetime, if they may be cached.
    pub fn attr(&self, inode: InodeId) -> Option<(Attr, Duration)> {
        let (attr, left) = self.dfs.core.attrs.attr(inode, self.now)?;
        Some((self.dfs.overlaid(attr), self.limit(left)))
    }

    /// Returns the leased attributes, or else `answered`, with their cache lifetime.
    pub fn attr_or(&self, answered: Attr) -> (Attr, Duration) {
        let known = self.attr(answered.inode);
        known.unwrap_or((answered, Duration::ZERO))
    }

    /// An id's generation. It is 0, unless a restored cluster has given the id to another file.
    pub fn generation(&self, inode: InodeId) -> u64 {
        self.dfs.core.attrs.reused.generation(inode)
    }

    /// Like [`CacheGrant::generation`], for an entry that the cache holder receives.
    pub fn announce(&self, inode: InodeId) -> u64 {
        self.dfs.core.attrs.reused.announce(inode)
    }

    /// Whether the cache holder knows an earlier file by this id, because no entry has announced the new one.
    pub fn is_superseded(&self, inode: InodeId) -> bool {
        self.dfs.core.attrs.reused.is_unannounced(inode)
    }

    /// The newest known size of an open file, unless the cache holder may have pages from before it.
    pub fn size(&self, inode: InodeId) -> Option<u64> {
        let core = &self.dfs.core;
        let attr = core
            .attrs
            .old_attr(inode)
            .filter(|attr| attr.kind == FileKind::File)?;
        core.master
            .lease
            .is_unbroken(self.now)
            .then(|| self.dfs.overlaid(attr).size)
    }

    /// Returns earlier attributes of a [hot](Dfs::is_hot) directory, if their owner and mode are still leased.
    pub fn permissions(&self, inode: InodeId) -> Option<Attr> {
        let attrs = &self.dfs.core.attrs;
        let (known, _) = attrs.permissions(inode, self.now)?;
        let attr = attrs.old_attr(inode)?;
        (known.ownership == (attr.uid, attr.gid, attr.mode)).then_some(attr)
    }

    /// Whether the absence of this access-control list may be cached.
    pub fn has_no_acl(&self, inode: InodeId, kind: AclKind) -> bool {
        if let Some((attr, _)) = self.attr(inode) {
            return !attr.acls.has(kind);
        }
        let known = self.dfs.core.attrs.permissions(inode, self.now);
        kind == AclKind::Access && known.is_some_and(|(known, ..)| known.acl.is_none())
    }

    /// Whether an access-control list may be cached.
    pub fn keeps_acl(&self, found: &FoundAcl) -> bool {
        let attrs = &self.dfs.core.attrs;
        attrs.keeps(found.inode, found.source, self.now)
    }

    /// Resolves a name, if the result may be cached.
    pub fn name(&self, parent: InodeId, name: &Name) -> Option<Kept> {
        let attrs = &self.dfs.core.attrs;
        match attrs.name(parent, name, self.now) {
            _ if self.dfs.core.master.backlog.hides(parent, name) => None,
            Some((Some(inode), name_for)) => {
                let (attr, attr_for) = self.attr(inode)?;
                attrs.note_granted(inode, parent, name);
                Some(Kept {
                    attr: Some(attr),
                    attr_for,
                    name_for: self.limit(name_for),
                })
            }
            Some((None, name_for)) => Some(Kept {
                attr: None,
                attr_for: Duration::ZERO,
                name_for: self.limit(name_for),
            }),
            None => {
                let (directory, name_for) = attrs.attr(parent, self.now)?;
                let absent = self.dfs.core.negative_cache.is_absent(&directory, name);
                absent.then(|| {
                    // Record the name, so that a recall of the whole directory invalidates it in
                    // the cache holder.
                    attrs.learn_absent(parent, name);
                    Kept {
                        attr: None,
                        attr_for: Duration::ZERO,
                        name_for: self.limit(name_for),
                    }
                })
            }
        }
    }

    /// Adds cache lifetimes to the lookup result `answered`.
    pub fn name_or(&self, parent: InodeId, name: &Name, answered: Option<Attr>) -> Kept {
        let inode = answered.as_ref().map(|attr| attr.inode);
        let known = self.name(parent, name);
        let same = |known: &Kept| known.attr.as_ref().map(|attr| attr.inode) == inode;
        known.filter(same).unwrap_or_else(|| {
            let attr = answered.map(|attr| self.attr_or(attr));
            Kept {
                attr_for: attr.as_ref().map_or(Duration::ZERO, |(_, left)| *left),
                attr: attr.map(|(attr, _)| attr),
                name_for: Duration::ZERO,
            }
        })
    }

    /// Resolves the name of a hot directory for one step of a path. Of the attributes, only the owner and
    /// the mode are current.
    ///
    /// The kernel must not cache the name. It takes the owner from a lookup, and may discard one reply.
    pub fn hot_name(&self, parent: InodeId, name: &Name) -> Option<Kept> {
        let attrs = &self.dfs.core.attrs;
        let attr = attrs.old_attr(attrs.name(parent, name, self.now)?.0?)?;
        let (known, _) = attrs.permissions(attr.inode, self.now)?;
        (known.ownership == (attr.uid, attr.gid, attr.mode)).then(|| Kept {
            attr: Some(attr),
            ..Kept::default()
        })
    }
}

/// Converts a lookup's `NotFound` error into `None`.
pub fn absence(looked_up: Result<Attr, Error>) -> Result<Option<Attr>, Error> {
    match looked_up {
        Err(Error::Refused(FsError::NotFound)) => Ok(None),
        other => other.map(Some),
    }
}
