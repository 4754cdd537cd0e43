//! Whoever keeps what this client told: the kernel, behind a mount.

use dfs_proto::{extent::FileRange, id::InodeId, name::Name, session::Recall};
use futures::future::BoxFuture;
use std::fmt;

/// Whoever keeps what this client told, and has to forget it when the client does.
pub trait CacheHolder: Send + Sync + fmt::Debug {
    /// Forgets the attributes and names that these name; done when nothing that was told before is
    /// answered any more. Inodes whose attributes alone have changed were told by the names in `places`, and are to be
    /// looked up by these again: whose they are has to be known before anybody is refused.
    fn forget(&self, recalls: Vec<Recall>, places: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()>;

    /// Waits a moment until what is being asked about a file has been answered.
    fn settle(&self, inode: InodeId) -> BoxFuture<'static, ()>;

    /// Forgets the bytes of a range of a file, once reads of them have been answered; answers `false`
    /// if a write that has not been answered holds some of them: then there is nothing in those, and
    /// what comes after them in the range may not be forgotten yet.
    fn forget_bytes(&self, inode: InodeId, range: FileRange) -> BoxFuture<'static, bool>;

    /// Forgets the attributes of these inodes, and these names by their directories.
    fn forget_all(
        &self,
        inodes: Vec<InodeId>,
        names: Vec<(InodeId, Vec<Name>)>,
    ) -> BoxFuture<'static, ()>;

    /// The attributes of an inode are not quite what was told. Never waits.
    fn forget_attributes(&self, inode: InodeId);

    /// The bytes of a file that are being told may not be kept. Never waits.
    fn forget_content(&self, inode: InodeId);

    /// The answer to an open is about to have the bytes of a file forgotten that are kept: until that is so,
    /// who opens it besides must not keep them either. Never waits.
    fn begins_anew(&self, inode: InodeId);

    /// What a name names is not remembered here any more. Never waits.
    fn forget_name(&self, parent: InodeId, name: &Name);

    /// Waits, for a bounded time, until every handle that an application has closed is released.
    fn deliver_releases(&self) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// Keeps nothing.
#[derive(Debug)]
pub(crate) struct NoCache;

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
