//! Lists a directory ahead of a program that stats its entries, or that creates many more.

use crate::fs::Dfs;
use dfs_host::task;
use dfs_proto::{id::InodeId, view::Cookie};

/// Listings in a row once two have helped. Together they fill a sixteenth of the cache.
const LISTINGS_AHEAD: u32 = 8;

impl Dfs {
    /// Learns all names of an acquired directory, once that pays. Creates there then need no lookup.
    pub(super) async fn learn_names(&self, inode: InodeId) -> Option<()> {
        let (session, names) = (self.core.master.live_session()?, &self.core.negative_cache);
        let is_acquired = || session.window.lock().leases.is_acquired(inode);
        let directory = self
            .try_getattr(inode)
            .filter(|attr| is_acquired() && names.is_worth_listing(attr))?;
        let (mut all, mut after) = (Vec::new(), Some(0));
        while let Some(cookie) = after {
            let page = self.readdir(inode, cookie, u32::MAX, false).await.ok()?;
            self.try_getattr(inode)
                .filter(|now| is_acquired() && now.data_version == directory.data_version)?;
            after = page
                .entries
                .last()
                .filter(|_| !page.complete)
                .map(|last| last.cookie);
            all.extend(page.entries.into_iter().map(|entry| entry.name));
        }
        names.listed(&directory, &all);
        Some(())
    }

    /// Starts the listings, once enough lookups have missed in `directory`.
    pub(super) fn prefetch_after_miss(&self, directory: InodeId, missed: InodeId) {
        let Some(after) = self.core.scans.lock().missed(directory) else {
            return;
        };
        let dfs = self.clone();
        task::spawn_on(&self.core.runtime, async move {
            let (mut cached, mut next) = dfs.prefetch(directory, after).await;
            let has_helped = cached.contains(&missed);
            for _ in 1..LISTINGS_AHEAD {
                if has_helped && after != 0 && next != 0 && !cached.is_empty() {
                    (cached, next) = dfs.prefetch(directory, next).await;
                }
            }
            dfs.core.scans.lock().listed(directory, next, has_helped);
        });
    }

    /// Returns the inodes that one listing has cached, and its last cookie, or 0 at the end.
    async fn prefetch(&self, directory: InodeId, after: Cookie) -> (Vec<InodeId>, Cookie) {
        let Ok(listing) = self.readdir(directory, after, u32::MAX, true).await else {
            return (Vec::new(), 0);
        };
        let last = listing.entries.last();
        let is_cached = last.is_some_and(|last| self.try_lookup(directory, &last.name).is_some());
        let cached = listing.entries.iter().filter(|_| is_cached);
        let next = last.filter(|_| !listing.complete);
        (
            cached.map(|entry| entry.inode).collect(),
            next.map_or(0, |last| last.cookie),
        )
    }
}
