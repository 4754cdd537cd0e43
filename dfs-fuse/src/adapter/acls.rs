//! Gets and sets POSIX ACLs, which the kernel fetches and enforces in its permission checks.
//!
//! The kernel caches an ACL, or its absence, until the inode's attributes are invalidated. For an
//! uncacheable result the mount invalidates first and then replies. The kernel then uses the reply
//! only once.

use super::{
    requester::Requester,
    shared::{Adapter, asked, done},
    squash::Need,
    xattrs::sized,
};
use crate::{ids, metrics::Verb, top};
use bytes::Bytes;
use dfs_proto::{attr::AclKind, change::XattrMode};
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyXattr, Request};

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
