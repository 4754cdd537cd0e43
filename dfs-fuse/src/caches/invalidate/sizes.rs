//! Gives the kernel a file's new size in a way that it cannot discard.
//!
//! The kernel discards a getattr reply that an invalidation or another reply has overtaken. The read
//! that asked would then end at the old size. A store of the last byte raises the size in any case.
//! Unlike a reply it drops no page, so all cached ones must be valid.

use super::{Call, Invalidator, READS_WAIT, TrackedRequest};
use crate::caches::kernel::{self, Wait};
use dfs_proto::{attr::Attr, id::InodeId};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Marks a truncation, during which the kernel writes back no page of the file (`fuse_set_nowrite`).
pub(crate) struct Resizing(Invalidator, InodeId);

impl Drop for Resizing {
    fn drop(&mut self) {
        let mut all = self.0.shared.resizing.lock();
        if let Some(at) = all.iter().position(|inode| *inode == self.1) {
            all.swap_remove(at);
        }
    }
}

impl Invalidator {
    /// Registers a truncation until its reply.
    pub(crate) fn resizes(&self, inode: InodeId) -> Resizing {
        // A truncation holds the inode lock.
        self.no_write_in_flight(inode);
        self.shared.resizing.lock().push(inode);
        Resizing(self.clone(), inode)
    }

    /// Whether the kernel is known to have this size of a file.
    pub(crate) fn has_size(&self, inode: InodeId, size: u64) -> bool {
        size == 0 || self.shared.looks.with_size(inode, |known| *known == size)
    }

    /// Records the end of a write, to which the kernel raises the size itself.
    pub(crate) fn note_end(&self, inode: InodeId, end: u64) {
        self.shared
            .looks
            .with_size(inode, |known| *known = end.max(*known));
    }

    /// Whether an invalidation of all pages of a file is queued or running.
    pub(crate) fn is_dropping(&self, inode: InodeId) -> bool {
        self.shared.pages.lock().contains_key(&inode)
    }

    /// Whether this size needs [`Invalidator::drop_padding`] first.
    pub(crate) fn exposes_padding(&self, inode: InodeId, size: u64) -> bool {
        self.shared.looks.safe_size(inode, size) < size
    }

    /// The attributes for a reply, and their timeout. A size stops short of padding, and the kernel then
    /// asks again before it relies on it.
    pub(crate) fn presentable(&self, attr: &Attr, left: Duration) -> (Attr, Duration) {
        let size = self.shared.looks.safe_size(attr.inode, attr.size);
        let left = match size < attr.size {
            true => Duration::ZERO,
            false => self.places().timeout(attr, left),
        };
        (
            Attr {
                size,
                ..attr.clone()
            },
            left,
        )
    }

    /// Drops the padding below `size`. Call this before each reply that must raise the kernel's size.
    /// `may_hold` returns whether the request itself may block that page.
    pub(crate) async fn drop_padding(
        &self,
        inode: InodeId,
        size: u64,
        may_hold: impl Fn() -> bool,
    ) {
        let looks = &self.shared.looks;
        if let Some(range) = looks.padding(inode, size) {
            let mut call = self.shared.drop_range(inode, range);
            while !call.completes().await
                && looks.padding(inode, size).is_some()
                && (looks.holds(inode, range) || !may_hold())
            {}
        }
        looks.pass_tails(inode, size).await;
    }

    /// Raises the kernel's size of a file to the `newest` one, if there is any, before the reply to `request`.
    pub(crate) async fn raise_size(
        &self,
        request: &TrackedRequest,
        newest: impl Fn() -> Option<u64>,
    ) {
        // A page that was read without a lease may be older than that size.
        let (inode, until) = (request.inode, Instant::now() + READS_WAIT);
        while self.is_dropping(inode) {
            // The kernel takes the size from the reply instead, unless it will discard that.
            if Instant::now() >= until && !request.is_overtaken() {
                return kernel::note_expiry(Wait::Reads);
            }
            sleep(Duration::from_millis(1)).await;
        }
        let (_in_order, shared) = (self.shared.raising.read().await, self.shared.clone());
        let safe = newest().map(|size| shared.looks.safe_size(inode, size));
        let Some(size) = safe.filter(|size| !self.has_size(inode, *size)) else {
            return;
        };
        let store = move || {
            _ = shared
                .kernel
                .get()
                .map(|kernel| kernel.raise_size(inode, size))
        };
        // The kernel raises the size before it waits for the page's lock.
        Call::start(store, || {}).completes().await;
        match newest() < Some(size) {
            true => self.pages(inode),
            false => self.shared.looks.with_size(inode, |known| *known = size),
        }
    }

    /// Call this before the reply to a truncation, so that no earlier size follows it.
    pub(crate) async fn follow_sizes(&self) {
        drop(self.shared.raising.write().await);
    }
}
