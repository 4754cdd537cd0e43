//! Hides the zeros with which the kernel pads a short reply to a read that fills pages.
//!
//! Programs read them if the kernel's size is too large. `fuse_read_update_size` lowers it only if nothing
//! has overtaken the request, not even another reader. So the mount lowers it before the reply.

use super::shared::HeldFile;
use crate::{
    caches::{
        TrackedRequest,
        moves::{End, Follower},
    },
    requests::{read_ahead, replier::Replier, retries},
};
use bytes::Bytes;
use dfs_client::{Dfs, Error};
use dfs_host::disk::page_bytes;
use std::sync::atomic::Ordering;

/// The attempts to lower the size of a file that keeps changing.
const ATTEMPTS: usize = 16;

/// The kernel requests no page beyond its size.
fn lacks_page(size: u32, bytes: &[u8]) -> bool {
    bytes.len() as u64 + page_bytes() <= u64::from(size)
}

impl HeldFile {
    /// Whether the kernel's size may lie beyond this reply to a read of `size` bytes.
    pub(super) fn may_expose_padding(&self, dfs: &Dfs, size: u32, bytes: &[u8]) -> bool {
        lacks_page(size, bytes)
            || bytes.len() < size as usize
                && self.file.attr().truncations != self.truncations.load(Ordering::Relaxed)
                && dfs.is_open_and_changing(self.file.inode())
    }

    /// Registers a reply's padding if the file may grow past the page cache. Fails if it is exposed already.
    pub(super) fn try_pad(
        &self,
        (
            Replier {
                dfs, invalidator, ..
            },
            request,
        ): (&Replier, &TrackedRequest),
        (offset, size): (u64, u32),
        bytes: &[u8],
    ) -> bool {
        let inode = self.file.inode();
        let may_grow = || {
            dfs.is_open_and_changing(inode)
                || invalidator.is_dropping(inode)
                || invalidator.appenders().of(inode).is_some()
                || dfs.try_getattr(inode).is_none()
        };
        bytes.len() == size as usize || !may_grow() || request.try_pad(offset + bytes.len() as u64)
    }

    /// Reads for the page cache. Returns `None` if the request must fail.
    pub(super) async fn fill(
        &self,
        (replier, follower, request): (&Replier, &Follower, &TrackedRequest),
        offset: u64,
        size: u32,
    ) -> Result<Option<Bytes>, Error> {
        // Appends end this by filling the page, so only attempts that get no further count.
        let (mut longest, mut attempts) = (0, 0);
        let with = (&replier.dfs, follower, request);
        while let Some(bytes) = self.fill_within_size(with, offset, size).await? {
            attempts += usize::from(bytes.len() <= longest);
            longest = longest.max(bytes.len());
            if self.try_pad((replier, request), (offset, size), &bytes) || attempts == ATTEMPTS {
                return Ok(Some(bytes));
            }
        }
        Ok(None)
    }

    /// Reads, and lowers the kernel's size to the end of the bytes.
    async fn fill_within_size(
        &self,
        (dfs, follower, request): (&Dfs, &Follower, &TrackedRequest),
        offset: u64,
        size: u32,
    ) -> Result<Option<Bytes>, Error> {
        let mut last = None;
        for _ in 0..ATTEMPTS {
            request.restart();
            let bytes = read_ahead::unless_stalled(size, self.file.read_kept(offset, size)).await?;
            if !self.may_expose_padding(dfs, size, &bytes) {
                return Ok(Some(bytes));
            }
            let (is_gone, truncations) = (lacks_page(size, &bytes), self.file.attr().truncations);
            if is_gone && u64::from(size) > page_bytes() {
                // The kernel repeats the page that a program needs, and caches no others.
                return Ok(None);
            }
            let end = End {
                inode: self.file.inode(),
                thread: retries::thread(),
                offset: offset + bytes.len() as u64,
            };
            let is_within = Box::pin(follower.follow_end(end)).await;
            if is_within == Some(false) {
                // An error for a page that exists would kill a program that maps it.
                last = (!is_gone).then_some(bytes);
                continue;
            }
            if is_gone {
                request.note_shrunk();
            } else {
                self.truncations.store(truncations, Ordering::Relaxed);
            }
            let is_exposed = is_gone && is_within.is_none() && request.is_overtaken();
            return Ok((!is_exposed).then_some(bytes));
        }
        Ok(last)
    }
}
