//! Gets and sets POSIX ACLs, which the kernel fetches and enforces in its permission checks.
//!
//! The kernel caches an ACL, or its absence, until the inode's attributes are invalidated. For an
//! uncacheable result the mount invalidates first and then replies. The kernel then uses the reply
//! only once.

use super::{
    requester::Requester,
    shared::{Adapter, asked, done},
    xattrs::sized,
};
use crate::metrics::Verb;
use bytes::Bytes;
use dfs_proto::{attr::AclKind, change::XattrMode, id::InodeId};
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
        let (name, value) = (
            Bytes::from_static(kind.name()),
            Bytes::copy_from_slice(value),
        );
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let root = self.root.clone();
        let work = async move {
            let known = dfs.getattr(asked.inode).await?;
            let clear_sgid = kind == AclKind::Access && caller.acl_clears_set_group(&known, &value);
            let set = dfs.setxattr(asked.inode, name, value, XattrMode::Any, clear_sgid);
            set.await?;
            // The kernel invalidates the mode on this reply, but could still apply an older reply
            // in flight. An explicit invalidation prevents that.
            invalidator.attributes(asked.inode);
            match asked.inode {
                InodeId::ROOT => root.learn_extended().await,
                _ => Ok(()),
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
            return self.get_past_xattr(inode, Some(kind.name()), size, reply);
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
                Some(list) => sized(reply, &list.bytes, size),
                None => reply.error(Errno::ENODATA),
            }
        });
    }
}
