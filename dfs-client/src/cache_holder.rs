//! The invalidation interface to a cache above the client; in a mount, the kernel.

use dfs_proto::{extent::FileRange, id::InodeId, name::Name, session::Recall};
use futures::{
    future::BoxFuture,
    stream::{BoxStream, unfold},
};
use std::fmt;

/// A cache of this client's results, which must be invalidated along with the client's own.
pub trait CacheHolder: Send + Sync + fmt::Debug {
    /// Invalidates the recalled attributes and names; completes when no old value is served any
    /// more.
    ///
    /// `places` holds the names of inodes whose owner may change. They must be looked up
    /// again, so that no access is denied on stale ownership.
    fn forget(&self, recalls: Vec<Recall>, places: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()>;

    /// Announces that another client changes names in a directory. Returns whether the holder wants to
    /// drop its other names there now, through [`CacheHolder::forget_names`].
    fn note_shared(&self, _: InodeId) -> bool {
        false
    }

    /// Waits briefly for the requests in flight on a file to complete.
    fn settle(&self, inode: InodeId) -> BoxFuture<'static, ()>;

    /// Invalidates a file range, after pending reads of it complete. Returns `false` if a pending
    /// write holds some of its pages. Those pages are empty, and later ones in the range may still
    /// be cached.
    fn forget_bytes(&self, inode: InodeId, range: FileRange) -> BoxFuture<'static, bool>;

    /// Invalidates a file range; the stream ends when that is complete. Until then it yields whenever a
    /// locked page blocks it: `true` if a read holds pages of the range.
    fn forget_pages(&self, inode: InodeId, range: FileRange) -> BoxStream<'_, bool> {
        Box::pin(unfold((), move |()| async move {
            (!self.forget_bytes(inode, range).await).then_some((false, ()))
        }))
    }

    /// Whether the holder writes back no page of a file until its own call to this client returns.
    /// A blocked invalidation then completes by itself after that call.
    fn withholds_pages(&self, _: InodeId) -> bool {
        false
    }

    /// Invalidates the attributes of `inodes`, and `names`, which are grouped by directory. Names may
    /// outlast the call, until [`CacheHolder::until_names_expired`] completes.
    fn forget_all(
        &self,
        inodes: Vec<InodeId>,
        names: Vec<(InodeId, Vec<Name>)>,
    ) -> BoxFuture<'static, ()>;

    /// The names whose invalidation is under way. [`CacheHolder::forget`] waits for those that it concerns.
    fn expiring_names(&self) -> Vec<(InodeId, Name)> {
        Vec::new()
    }

    /// Completes when those names are no longer served.
    fn until_names_expired(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    /// Invalidates an inode's attributes. Never waits.
    fn forget_attributes(&self, inode: InodeId);

    /// Prevents caching of the file data that is being returned. Never waits.
    fn forget_content(&self, inode: InodeId);

    /// Announces that the reply to an open will drop the file's cached data. Until then, concurrent
    /// opens must not retain that data either. Never waits.
    fn begins_anew(&self, inode: InodeId);

    /// Invalidates a name that the client has evicted. Never waits.
    fn forget_name(&self, parent: InodeId, name: &Name);

    /// Like [`CacheHolder::forget_name`], for many names of one directory.
    fn forget_names(&self, parent: InodeId, names: Vec<Name>) {
        names.iter().for_each(|name| self.forget_name(parent, name));
    }

    /// Waits, for a bounded time, until every handle that an application has closed is released.
    fn deliver_releases(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// A cache holder that caches nothing.
#[derive(Debug)]
pub struct NoCache;

impl CacheHolder for NoCache {
    fn forget(&self, _: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn forget_bytes(&self, _: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        Box::pin(async { true })
    }

    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, _: InodeId) {}

    fn begins_anew(&self, _: InodeId) {}

    fn forget_name(&self, _: InodeId, _: &Name) {}
}
