//! Answers lookups and requests for attributes in the past.

use super::{
    inodes::{Inode, Place, Tree},
    state::{Snapshots, Visitor, asked, request, unfitting},
};
use crate::{
    metrics::Verb,
    requests::{attr, replier::AttrReply},
    top,
};
use bytes::Bytes;
use dfs_client::{Error, absence};
use dfs_host::{boot, report::snapshot_time};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, XattrClass},
    error::FsError,
    id::InodeId,
    name::Name,
    service::{NAME_CACHED, SnapshotAnswer, SnapshotQuery, User},
};
use fuser::{Errno, Generation, INodeNo, ReplyEntry, ReplyXattr};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A lookup is cached for its user for this time. Root's depends on no permission.
const CACHED: Duration = Duration::from_secs(1);
const CACHED_FOR_ROOT: Duration = Duration::from_secs(10);

/// The kernel may cache attributes, because it reaches them only through an uncached name.
const ATTR_TIMEOUT: Duration = Duration::from_secs(60);

/// File capabilities, which `.snapshot` hides.
const CAPABILITY: &[u8] = b"security.capability";
const TRUSTED: &[u8] = b"trusted.";

impl Snapshots {
    /// Whether the current caller finds the hidden directory under this name. `None` if no user gets it there.
    ///
    /// A server that maps requests to paths must not serve the past. It often owns its files, so permissions do not stop it.
    pub(crate) fn shows_snapdir(&self, parent: InodeId, name: &Name) -> Option<bool> {
        if self.view.directory.as_ref()? != name {
            return (boot::private_snapdir()?.as_bytes() == name.as_bytes()).then_some(true);
        }
        let is_system = matches!(Visitor::current().uid, 1..1000 | User::NOBODY);
        match self.view.is_everywhere {
            true => Some(true),
            false => (parent == top::get()).then_some(!is_system),
        }
    }

    /// Returns the real entry with the hidden directory's name, or else that directory's attributes.
    pub(crate) async fn find_snapdir(
        &self,
        parent: InodeId,
        name: &Name,
        is_shown: bool,
    ) -> Result<Result<Attr, Option<Attr>>, Error> {
        let real = absence(self.dfs.lookup(parent, name).await)?;
        if real.is_some() || !is_shown {
            return Ok(Err(real));
        }
        let (above, acls) = (self.dfs.getattr(parent).await?, Default::default());
        let (mtime, ctime, atime) = (above.btime, above.btime, above.btime);
        Ok(Ok(Attr {
            mode: 0o555,
            uid: 0,
            gid: 0,
            links: 1,
            xattrs: 0,
            acls,
            mtime,
            ctime,
            atime,
            ..above
        }))
    }

    /// Replies with the hidden directory that [`Snapshots::find_snapdir`] has described.
    pub(crate) fn enter(&self, reply: ReplyEntry, attr: Attr) {
        let tree = Tree {
            base: attr.inode,
            snapshot: None,
        };
        self.entry(reply, (tree, attr), None);
    }

    /// Counts a lookup, and returns its reply.
    pub(super) fn count(
        &self,
        (tree, attr): (Tree, Attr),
        at: Option<(&Arc<Inode>, &Name)>,
    ) -> Option<(Attr, Duration)> {
        // The top of a tree has a path of its own.
        let at = at.filter(|(parent, _)| parent.place.tree == tree);
        let entry = at.map(|(parent, name)| (parent.place.number, name.clone()));
        let place = Place {
            number: self.number(tree, attr.inode),
            tree,
            entry,
            attr,
        };
        let inode = self.inodes.add(place, at.map(|(parent, _)| parent))?;
        // It may become a working directory.
        if inode.place.attr.kind == FileKind::Directory && !self.dfs.journal().is_crowded() {
            inode.record(self.dfs.journal());
        }
        Some(self.shown(&inode.place))
    }

    fn entry(&self, reply: ReplyEntry, found: (Tree, Attr), at: Option<(&Arc<Inode>, &Name)>) {
        match self.count(found, at) {
            Some((attr, ttl)) => {
                reply.entry_with_ttls(&ATTR_TIMEOUT, &ttl, &attr::to_kernel(&attr), Generation(0))
            }
            None => reply.error(Errno::EIO),
        }
    }

    /// Caches an answer to a question that was sent at `since`.
    pub(super) fn remember(
        &self,
        (visitor, parent): (&Visitor, &Inode),
        name: &Name,
        since: Instant,
        found: (Tree, Attr),
    ) {
        let time = match (parent.place.tree.snapshot, visitor.is_root()) {
            (None, _) => NAME_CACHED,
            (_, true) => CACHED_FOR_ROOT,
            (_, false) => CACHED,
        };
        let key = (visitor.clone(), parent.place.number, name.clone());
        self.found.lock().put(key, (since + time, found.0, found.1));
    }

    /// The entries of `.snapshot`. The newest snapshot of a second has its name.
    pub(super) async fn trees(
        &self,
        visitor: &Visitor,
        base: InodeId,
    ) -> Result<BTreeMap<Name, (Tree, Attr)>, Error> {
        let mut all = BTreeMap::new();
        for one in self.snapshots(visitor, base).await? {
            let time = Name::new(snapshot_time(one.time).as_bytes()).expect("it is short");
            let tree = Tree {
                base,
                snapshot: Some(one.snapshot),
            };
            all.extend(
                one.names
                    .into_iter()
                    .chain([time])
                    .map(|name| (name, (tree, one.attr.clone()))),
            );
        }
        Ok(all)
    }

    pub(crate) fn look_up(self: &Arc<Self>, parent: INodeNo, name: Name, reply: ReplyEntry) {
        let Some((parent, reply)) = self.known(parent, reply) else {
            return;
        };
        let (key, since) = (
            (Visitor::current(), parent.place.number, name),
            Instant::now(),
        );
        let cached = self
            .found
            .lock()
            .get(&key)
            .filter(|(until, ..)| since < *until)
            .cloned();
        let ((visitor, _, name), asked) = (key, asked(Verb::Lookup, &parent));
        if let Some((_, tree, attr)) = cached {
            self.answers.metrics.hit(asked);
            return self.entry(reply, (tree, attr), Some((&parent, &name)));
        }
        let (past, replying) = (self.clone(), self.clone());
        let work = async move {
            let tree = parent.place.tree;
            let found = match tree.snapshot {
                None => past
                    .trees(&visitor, tree.base)
                    .await?
                    .remove(&name)
                    .ok_or(FsError::NotFound)?,
                Some(_) => (
                    tree,
                    past.stat(&visitor, tree, [parent.path(), vec![name.clone()]].concat())
                        .await?,
                ),
            };
            past.remember((&visitor, &parent), &name, since, found.clone());
            Ok((found, parent, name))
        };
        self.answers
            .later(asked, reply, work, move |reply, (found, parent, name)| {
                replying.entry(reply, found, Some((&parent, &name)));
            });
    }

    /// Each path to the inode was checked by a lookup of the same call.
    pub(crate) fn get_attributes(&self, inode: INodeNo, reply: impl AttrReply) {
        if let Some((inode, reply)) = self.known(inode, reply) {
            let (attr, _) = self.shown(&inode.place);
            self.answers.metrics.hit(asked(Verb::Getattr, &inode));
            reply.send(&attr, ATTR_TIMEOUT);
        }
    }

    /// Replies with an extended attribute, or with all names.
    pub(crate) fn get_xattr(
        self: &Arc<Self>,
        (inode, name): (INodeNo, Option<&[u8]>),
        reply: ReplyXattr,
        send: impl FnOnce(ReplyXattr, &[u8]) + Send + 'static,
    ) {
        let Some((inode, reply)) = self.known(inode, reply) else {
            return;
        };
        let (attr, acl, is_whole) = (
            &inode.place.attr,
            name.and_then(AclKind::of),
            self.is_whole(),
        );
        let visitor = Visitor::current();
        let is_owner = match visitor.is_root() && self.dfs.squashes_root() {
            true => attr.uid == User::NOBODY,
            false => attr.uid == crate::ids::user(visitor.uid),
        };
        let may = is_owner || visitor.is_root() && !self.dfs.squashes_root();
        if !may && name.map(XattrClass::of) == Some(XattrClass::Unchecked) {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let is_absent = match (name, acl) {
            (_, Some(kind)) => !attr.acls.has(kind),
            (Some(name), None) => {
                attr.xattrs == attr.acls.count() || name == CAPABILITY && !is_whole
            }
            (None, None) if attr.xattrs == 0 => return send(reply, &[]),
            (None, None) => false,
        };
        if is_absent {
            return reply.error(Errno::ENODATA);
        }
        if let Some(bytes) = inode.acl.get().filter(|_| acl == Some(AclKind::Access)) {
            return send(reply, bytes);
        }
        let (dfs, name) = (self.dfs.clone(), name.map(Bytes::copy_from_slice));
        let asked = asked(
            name.as_ref().map_or(Verb::Listxattr, |_| Verb::Getxattr),
            &inode,
        );
        let work = async move {
            let request = request(
                &visitor,
                inode.place.tree,
                inode.path(),
                SnapshotQuery::Xattr(name.clone()),
            );
            let SnapshotAnswer::Bytes(bytes) = dfs.past(&request).await? else {
                return Err(unfitting());
            };
            if acl == Some(AclKind::Access) {
                inode.acl.get_or_init(|| bytes.clone());
            }
            let is_shown = |name: &&[u8]| {
                let name = &name[..name.len() - 1];
                is_listed(name, is_whole, visitor.is_root(), is_owner)
            };
            Ok(match name {
                Some(_) => bytes,
                None => bytes
                    .split_inclusive(|byte| *byte == 0)
                    .filter(is_shown)
                    .flatten()
                    .copied()
                    .collect(),
            })
        };
        self.answers
            .later(asked, reply, work, |reply, bytes: Bytes| {
                send(reply, &bytes)
            });
    }
}

/// Whether a listing of extended attributes shows a name to its caller.
fn is_listed(name: &[u8], is_whole: bool, is_root: bool, is_owner: bool) -> bool {
    match XattrClass::of(name) {
        XattrClass::Valid => {
            (is_whole || name != CAPABILITY) && (is_root || !name.starts_with(TRUSTED))
        }
        // A restore could set this name on no file system, and would fail.
        XattrClass::Empty => false,
        XattrClass::Unchecked => is_owner,
    }
}
