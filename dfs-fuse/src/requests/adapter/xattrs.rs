//! Requests for extended attributes and POSIX ACLs, and statfs.
//!
//! The kernel checks no permission for most names below `system.`. The mount therefore sets only valid names,
//! and lets only the owner and root use a stored [`XattrClass::Unchecked`] one. Only the owner's listing has
//! invalid names, because root's `rsync -X` of a home would fail to set them.
//!
//! The kernel caches an ACL, or its absence, until the inode's attributes are invalidated. For an
//! uncacheable result the mount invalidates first and then replies. The kernel then uses the reply
//! only once.

use super::{
    requester::{Need, Requester},
    shared::{Adapter, STATFS_BLOCK_BYTES, asked, done},
};
use crate::{
    ids,
    metrics::{Request as Asked, Verb},
    requests::answer::Refuse,
    top,
};
use bytes::Bytes;
use dfs_client::Error;
use dfs_host::procfs;
use dfs_proto::{
    attr::{AclKind, XattrClass},
    change::XattrMode,
    error::FsError,
    mount::{PIN_XATTR, SNAPDIR_XATTR},
    volume::VOLUME_XATTR,
};
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyStatfs, ReplyXattr, Request};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

/// Only root may list names with this prefix. The kernel checks access to their values.
const TRUSTED: &[u8] = b"trusted.";

/// The SELinux label. `ls -l` requests it for every file until it gets EOPNOTSUPP once.
const LABEL: &[u8] = b"security.selinux";

impl Adapter {
    /// Sets an attribute.
    pub(super) fn set_xattr(
        &self,
        inode: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        reply: ReplyEmpty,
    ) {
        let mode = match flags {
            0 => XattrMode::Any,
            libc::XATTR_CREATE => XattrMode::Create,
            libc::XATTR_REPLACE => XattrMode::Replace,
            _ => return reply.error(Errno::EINVAL),
        };
        match XattrClass::of(name.as_bytes()) {
            XattrClass::Valid => {}
            // An off-site restore has a private mount, and restic skips a name only after EOPNOTSUPP.
            XattrClass::Empty if !self.past.view.is_private => return reply.error(Errno::EINVAL),
            XattrClass::Empty | XattrClass::Unchecked => return reply.error(Errno::EOPNOTSUPP),
        }
        let asked = asked(Verb::Setxattr, inode);
        let name = Bytes::copy_from_slice(name.as_bytes());
        let value = Bytes::copy_from_slice(value);
        let (dfs, squash) = (self.dfs.clone(), self.squash());
        let work = async move {
            squash.check(asked.inode, Need::Xattr(&name)).await?;
            dfs.setxattr(asked.inode, name, value, mode, false).await
        };
        self.answers.later(asked, reply, work, done);
    }

    /// Removes an attribute or an ACL.
    pub(super) fn remove_xattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        reply: ReplyEmpty,
    ) {
        if XattrClass::of(name.as_bytes()) == XattrClass::Unchecked {
            return self.use_unchecked(
                request,
                asked(Verb::Removexattr, inode),
                name,
                reply,
                |reply, found| match found {
                    Some(_) => reply.ok(),
                    None => reply.error(Errno::EOPNOTSUPP),
                },
            );
        }
        let (asked, caller) = (asked(Verb::Removexattr, inode), Requester::of(request));
        let name = Bytes::copy_from_slice(name.as_bytes());
        let (dfs, squash) = (self.dfs.clone(), self.squash());
        let work = async move {
            squash.check(asked.inode, Need::Xattr(&name)).await?;
            if AclKind::of(&name).is_some() && !caller.is_root() {
                caller.check_acl_change(&dfs.getattr(asked.inode).await?)?;
            }
            dfs.removexattr(asked.inode, name).await
        };
        self.answers.later(asked, reply, work, done);
    }

    /// Reads or removes a name whose permissions the kernel has not checked. `send` gets `None` unless the name
    /// is stored and the caller may use it.
    fn use_unchecked<R: Refuse>(
        &self,
        request: &Request,
        asked: Asked,
        name: &OsStr,
        reply: R,
        send: impl FnOnce(R, Option<Bytes>) + Send + 'static,
    ) {
        let name = Bytes::copy_from_slice(name.as_bytes());
        let (dfs, root) = (self.dfs.clone(), self.root.clone());
        let (caller, squash) = (Requester::of(request), self.squash());
        let work = async move {
            let attr = root.getattr(asked.inode).await?;
            let is_privileged = caller.is_root() && !squash.applies();
            let may = is_privileged || caller.owns(&attr, squash.applies());
            if !may || attr.xattrs == attr.acls.count() {
                return Ok(None);
            }
            squash.check(asked.inode, Need::Xattr(&name)).await?;
            let found = match asked.verb {
                Verb::Removexattr => dfs
                    .removexattr(asked.inode, name)
                    .await
                    .map(|()| Bytes::new()),
                _ => root.getxattr(asked.inode, name).await,
            };
            match found {
                Err(Error::Refused(FsError::NoAttribute)) => Ok(None),
                found => found.map(Some),
            }
        };
        self.answers.later(asked, reply, work, send);
    }

    /// Replies with an attribute's value. A cached absence is answered inline.
    pub(super) fn get_xattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        if name == SNAPDIR_XATTR {
            let directory = self.past.view.directory.as_ref();
            return sized(reply, directory.map_or(&[], |name| name.as_bytes()), size);
        }
        if self.past.has(inode) {
            return self.get_past_xattr(inode, Some(name.as_bytes()), size, reply);
        }
        let asked = asked(Verb::Getxattr, inode);
        if XattrClass::of(name.as_bytes()) == XattrClass::Unchecked {
            return self.use_unchecked(
                request,
                asked,
                name,
                reply,
                move |reply, found| match found {
                    Some(value) => sized(reply, &value, size),
                    None => reply.error(Errno::EOPNOTSUPP),
                },
            );
        }
        if let Some(call) = name.as_bytes().strip_prefix(VOLUME_XATTR.as_bytes()) {
            return self.call_volume(asked, call, size, reply);
        }
        if name == PIN_XATTR {
            let (dfs, references) = (self.dfs.clone(), self.replier.references.clone());
            let work = async move { dfs.pin(asked.inode).await };
            return self.answers.later(asked, reply, work, move |reply, pin| {
                references.inherit(pin);
                sized(reply, &[], size);
            });
        }
        let known = self.dfs.try_getattr(asked.inode);
        if known.is_some_and(|attr| attr.xattrs == attr.acls.count()) {
            self.answers.metrics.hit(asked);
            return reply.error(match name.as_bytes() == LABEL && !self.labels {
                true => Errno::EOPNOTSUPP,
                false => Errno::ENODATA,
            });
        }
        let name = Bytes::copy_from_slice(name.as_bytes());
        let (root, squash) = (self.root.clone(), self.squash());
        let work = async move {
            if !name.starts_with(b"security.") {
                squash.check(asked.inode, Need::Read).await?;
            }
            root.getxattr(asked.inode, name).await
        };
        self.answers.later(asked, reply, work, move |reply, value| {
            sized(reply, &value, size)
        });
    }

    /// Passes on the call of a container driver. A read of an attribute takes no lock of the kernel, which
    /// the recalls of a claim could need.
    fn call_volume(&self, asked: Asked, call: &[u8], size: u32, reply: ReplyXattr) {
        let (Ok(call), dfs) = (serde_json::from_slice(call), self.dfs.clone()) else {
            return reply.error(Errno::EINVAL);
        };
        let work = async move {
            match dfs.volume(call).await {
                // A mount of the previous release gives the same answer.
                Err(Error::Refused(FsError::NotPermitted)) => Err(FsError::NoAttribute.into()),
                answer => Ok(answer.map_err(|error| error.to_string())),
            }
        };
        self.answers
            .later(asked, reply, work, move |reply, answer| {
                sized(
                    reply,
                    &postcard::to_stdvec(&answer).expect("is plain data"),
                    size,
                )
            });
    }

    fn get_past_xattr(&self, inode: INodeNo, name: Option<&[u8]>, size: u32, reply: ReplyXattr) {
        self.past
            .get_xattr((inode, name), reply, move |reply, value| {
                sized(reply, value, size)
            });
    }

    /// Lists the attributes that the caller may see. A cached empty list is answered inline.
    pub(super) fn list_xattrs(
        &self,
        request: &Request,
        inode: INodeNo,
        size: u32,
        reply: ReplyXattr,
    ) {
        if self.past.has(inode) {
            return self.get_past_xattr(inode, None, size, reply);
        }
        let asked = asked(Verb::Listxattr, inode);
        let known = self.dfs.try_getattr(asked.inode);
        if known.is_some_and(|attr| attr.xattrs == 0) {
            self.answers.metrics.hit(asked);
            return sized(reply, &[], size);
        }
        let root = self.root.clone();
        let (caller, is_squashed) = (Requester::of(request), self.squash().applies());
        let work = async move {
            let mut names = root.listxattr(asked.inode).await?;
            let is_valid = |name: &Bytes| XattrClass::of(name) == XattrClass::Valid;
            if !names.iter().all(is_valid)
                && !caller.owns(&root.getattr(asked.inode).await?, is_squashed)
            {
                names.retain(is_valid);
            }
            Ok(names)
        };
        let privileged = request.uid() == Some(0) && !self.dfs.squashes_root();
        self.answers.later(asked, reply, work, move |reply, names| {
            let visible = names
                .iter()
                .filter(|name| privileged || !name.starts_with(TRUSTED));
            let list: Vec<u8> = visible
                .flat_map(|name| [name, &b"\0"[..]].concat())
                .collect();
            sized(reply, &list, size);
        });
    }

    /// Handles statfs.
    pub(super) fn space(&self, request: &Request, inode: INodeNo, reply: ReplyStatfs) {
        // From an answer, umount(8) takes the type to be plain FUSE, and skips umount.fuse.dfs, which waits for
        // unsent changes. Without one, it finds the type in the mount table.
        if procfs::read(crate::requests::caller::thread_of(request), "comm")
            .is_some_and(|name| name == "umount\n")
        {
            return reply.error(Errno::ENOSYS);
        }
        let dfs = self.dfs.clone();
        let inode = if self.past.has(inode) {
            INodeNo::ROOT
        } else {
            inode
        };
        let work = async move { dfs.statfs(top::inode(inode)).await };
        self.answers
            .later(asked(Verb::Statfs, inode), reply, work, |reply, space| {
                let blocks = |bytes: u64| bytes / u64::from(STATFS_BLOCK_BYTES);
                let inodes = space.inodes_used.saturating_add(space.inodes_free);
                let name_bytes = u32::try_from(dfs_proto::name::NAME_BYTES_MAX).expect("is 255");
                let unit = STATFS_BLOCK_BYTES;
                reply.statfs(
                    blocks(space.bytes_total),
                    blocks(space.bytes_spare),
                    blocks(space.bytes_free),
                    inodes,
                    space.inodes_free,
                    unit,
                    name_bytes,
                    unit,
                );
            });
    }
}

/// Replies with `value` if it fits the caller's buffer. A capacity of 0 queries the length.
fn sized(reply: ReplyXattr, value: &[u8], capacity: u32) {
    match u32::try_from(value.len()) {
        Ok(len) if capacity == 0 => reply.size(len),
        Ok(len) if len <= capacity => reply.data(value),
        _ => reply.error(Errno::ERANGE),
    }
}

impl Adapter {
    /// Sets an ACL and updates the mode.
    pub(super) fn set_acl(
        &self,
        request: &Request,
        inode: INodeNo,
        kind: AclKind,
        value: &[u8],
        reply: ReplyEmpty,
    ) {
        if !self.acls {
            return reply.error(Errno::EOPNOTSUPP);
        }
        let asked = asked(Verb::Setxattr, inode);
        let caller = Requester::of(request);
        let (name, value) = (Bytes::from_static(kind.name()), ids::acl(value));
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let (root, squash) = (self.root.clone(), self.squash());
        let work = async move {
            squash.check(asked.inode, Need::Xattr(&name)).await?;
            let known = dfs.getattr(asked.inode).await?;
            caller.check_acl_change(&known)?;
            let clear_sgid = kind == AclKind::Access && caller.acl_clears_set_group(&known, &value);
            let set = dfs.setxattr(asked.inode, name, value, XattrMode::Any, clear_sgid);
            set.await?;
            // The kernel invalidates the mode on this reply, but could still apply an older reply
            // in flight. An explicit invalidation prevents that.
            invalidator.attributes(asked.inode);
            match asked.inode == top::get() {
                true => root.learn_extended().await,
                false => Ok(()),
            }
        };
        self.answers.later(asked, reply, work, done);
    }

    /// Returns an ACL. A cached absence is answered inline.
    pub(super) fn get_acl(&self, inode: INodeNo, kind: AclKind, size: u32, reply: ReplyXattr) {
        if !self.acls {
            return reply.error(Errno::EOPNOTSUPP);
        }
        if self.past.has(inode) {
            let send = move |reply, value: &[u8]| sized(reply, &ids::acl(value), size);
            return self.past.get_xattr((inode, Some(kind.name())), reply, send);
        }
        let asked = asked(Verb::Getxattr, inode);
        let inode = asked.inode;
        let cache_grant = self.dfs.cache_grant();
        if cache_grant.has_no_acl(inode, kind) {
            self.answers.metrics.hit(asked);
            return reply.error(Errno::ENODATA);
        }
        drop(cache_grant);
        let (dfs, root) = (self.dfs.clone(), self.root.clone());
        let work = async move { root.acl(inode, kind).await };
        let invalidator = self.invalidator.clone();
        self.answers.later(asked, reply, work, move |reply, found| {
            let cache_grant = dfs.cache_grant();
            let cacheable = match &found {
                Some(list) => cache_grant.keeps_acl(list),
                None => cache_grant.has_no_acl(inode, kind),
            };
            let _nothing_is_recalled = cacheable.then_some(cache_grant);
            if !cacheable {
                invalidator.attributes(inode);
            }
            match found {
                Some(list) => sized(reply, &ids::acl(&list.bytes), size),
                None => reply.error(Errno::ENODATA),
            }
        });
    }
}
