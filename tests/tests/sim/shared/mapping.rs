//! A kernel with one mapped range. Its invalidation waits until the range is written back.

use dfs_client::CacheHolder;
use dfs_proto::{extent::FileRange, id::InodeId, name::Name, session::Recall};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// The state of the mapped range.
#[derive(Debug, Clone, Default)]
pub(super) struct Pages {
    pub(super) invalidated: CancellationToken,
    pub(super) dirtied: CancellationToken,
    pub(super) written_back: CancellationToken,
}

/// The cache holder of one client.
#[derive(Debug, Default)]
pub(super) struct Mapping(Mutex<Option<(InodeId, Pages)>>);

impl Mapping {
    /// Maps a file in place of the previous one.
    pub(super) fn map(&self, inode: InodeId) -> Pages {
        self.0.lock().insert((inode, Pages::default())).1.clone()
    }

    fn invalidate(&self, concerns: impl Fn(InodeId) -> bool) -> BoxFuture<'static, ()> {
        let mapped = self.0.lock().clone().filter(|(inode, _)| concerns(*inode));
        if let Some((_, pages)) = mapped {
            pages.invalidated.cancel();
            if pages.dirtied.is_cancelled() {
                return Box::pin(pages.written_back.cancelled_owned());
            }
        }
        Box::pin(async {})
    }
}

impl CacheHolder for Mapping {
    fn forget(&self, recalls: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        self.invalidate(|inode| recalls.iter().any(|one| one.inode == inode && one.content))
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn forget_bytes(&self, inode: InodeId, _: FileRange) -> BoxFuture<'static, bool> {
        let done = self.invalidate(|mapped| mapped == inode);
        Box::pin(async {
            done.await;
            true
        })
    }

    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, inode: InodeId) {
        drop(self.invalidate(|mapped| mapped == inode));
    }

    fn begins_anew(&self, _: InodeId) {}

    fn forget_name(&self, _: InodeId, _: &Name) {}
}
