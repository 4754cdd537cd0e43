//! Fetches the entries of a directory together, once single lookups have cost as much.

use crate::{cache::Fetch, file::acquire, fs::Dfs};
use dfs_host::task;
use dfs_proto::{
    id::InodeId,
    name::Name,
    session::acquire::{SURVEYED_MAX, Survey},
    view::Cookie,
};

/// Listings in a row once two have helped. Together they fill a sixteenth of the cache.
const LISTINGS_AHEAD: u32 = 8;
/// The lookups that cost as much as a page with attributes.
const LOOKUPS_PER_PAGE: u32 = 16;
/// The names of a listing that cost as much as one lookup.
const NAMES_PER_LOOKUP: u64 = 256;

impl Dfs {
    /// Counts the miss of a name, or else of a listing. After `Some`, the caller should look again.
    pub(in crate::fs) async fn fetch_after_miss(
        &self,
        inode: InodeId,
        name: Option<&Name>,
    ) -> Option<()> {
        let offer @ (fetch, _) = self.best_fetch(inode, name.is_none())?;
        let after = self.core.misses.lock().missed(inode, offer, self.now())?;
        match fetch {
            Fetch::Survey => Box::pin(self.survey(inode)).await,
            Fetch::Names => Box::pin(self.learn_names(inode)).await,
            Fetch::Pages => {
                self.start_pages(inode, after, name?.clone());
                None
            }
        }
    }

    /// The fetch that would end the misses in a directory, and its price in misses.
    fn best_fetch(&self, inode: InodeId, is_listing: bool) -> Option<(Fetch, u32)> {
        let (core, is_distant) = (&self.core, self.core.master.is_distant());
        let directory = core.attrs.old_attr(inode)?;
        let was_absent = core.misses.lock().was_absent(inode) && !is_listing;
        if was_absent && self.is_acquired(inode) && core.negative_cache.can_learn(&directory) {
            return Some((
                Fetch::Names,
                u32::try_from(directory.size / NAMES_PER_LOOKUP).ok()?,
            ));
        }
        if (is_distant || core.minions.are_remote()) && directory.size <= SURVEYED_MAX {
            let price = if is_distant || is_listing { 1 } else { 2 };
            return (!core.master.backlog.is_pending()).then_some((Fetch::Survey, price));
        }
        let is_leased = core.attrs.lease_of(inode, self.now()).is_some();
        (is_leased && !was_absent && !is_listing).then_some((Fetch::Pages, LOOKUPS_PER_PAGE))
    }

    fn is_acquired(&self, inode: InodeId) -> bool {
        let session = self.core.master.live_session();
        session.is_some_and(|session| session.window.lock().leases.is_acquired(inode))
    }

    /// Learns all names of an acquired directory. Creates there then need no lookup.
    async fn learn_names(&self, inode: InodeId) -> Option<()> {
        let directory = self.try_getattr(inode)?;
        let (mut all, mut after) = (Vec::new(), Some(0));
        while let Some(cookie) = after {
            let page = self.readdir(inode, cookie, u32::MAX, false).await.ok()?;
            self.try_getattr(inode).filter(|now| {
                self.is_acquired(inode) && now.data_version == directory.data_version
            })?;
            after = page
                .entries
                .last()
                .filter(|_| !page.complete)
                .map(|last| last.cookie);
            all.extend(page.entries.into_iter().map(|entry| entry.name));
        }
        self.core.negative_cache.listed(&directory, &all);
        Some(())
    }

    /// Lists ahead of a program that stats the entries in their order, as `du` does.
    fn start_pages(&self, directory: InodeId, after: Cookie, missed: Name) {
        let dfs = self.clone();
        task::spawn_on(&self.core.runtime, async move {
            let (mut cached, mut next) = dfs.prefetch(directory, after).await;
            let has_helped = cached.contains(&missed);
            for _ in 1..LISTINGS_AHEAD {
                if has_helped && after != 0 && next != 0 && !cached.is_empty() {
                    (cached, next) = dfs.prefetch(directory, next).await;
                }
            }
            dfs.core.misses.lock().paged(directory, next, has_helped);
        });
    }

    /// Returns the names that one listing has cached, and its last cookie, or 0 at the end.
    async fn prefetch(&self, directory: InodeId, after: Cookie) -> (Vec<Name>, Cookie) {
        let Ok(listing) = self.readdir(directory, after, u32::MAX, true).await else {
            return (Vec::new(), 0);
        };
        let last = listing.entries.last();
        let is_cached = last.is_some_and(|last| self.try_lookup(directory, &last.name).is_some());
        let cached = listing.entries.iter().filter(|_| is_cached);
        let next = last.filter(|_| !listing.complete);
        (
            cached.map(|entry| entry.name.clone()).collect(),
            next.map_or(0, |last| last.cookie),
        )
    }
}

impl Dfs {
    /// Caches a directory with its entries.
    pub(in crate::fs) async fn survey(&self, inode: InodeId) -> Option<()> {
        let (core, master) = (&self.core, &self.core.master);
        let parent_of = |inode| core.attrs.parent(inode, core.now());
        let session = master
            .live_session()
            .filter(|live| live.window.unapplied(Some(inode)).is_none())?;
        let walked = parent_of(inode).and_then(|parent| core.misses.lock().walked(inode, parent));
        if master.is_distant() && core.minions.are_remote() {
            let minions = core.minions.clone();
            task::spawn_on(&core.runtime, async move { minions.dial_ahead().await });
        }
        let request = Survey {
            descends: walked.is_some(),
            directories: walked.unwrap_or_else(|| vec![inode]),
            root: InodeId::ROOT,
            squash: session.squash,
        };
        let reply = master.survey(&request).await?;
        // Unsent changes build on the cached state (W8).
        reply
            .source
            .stamp
            .filter(|stamp| master.lease.keeps(*stamp) && !master.backlog.is_pending())?;
        if reply.answer.is_empty() {
            core.misses.lock().refused();
        }
        for item in &reply.answer {
            acquire::cache(core, item, reply.source);
            if let Some(file) = self.table.get(item.attr.inode) {
                file.heard(&item.attr, reply.source);
            }
            if item.listing.is_some() {
                let parent = parent_of(item.attr.inode);
                core.misses.lock().listed(item, parent);
            }
        }
        Some(())
    }
}
