//! Open directories: readdir from the cache, the master or a stalled backlog, and fsync.

use super::Dfs;
use crate::{
    cache::FIRST_COOKIE,
    error::Error,
    link::{Reply, ask},
    outbox::{Edit, Edits, Observer},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    error::FsError,
    id::InodeId,
    name::Name,
    service::MasterClient,
    view::{Cookie, Entry, Listing},
};
use parking_lot::Mutex;
use std::time::Duration;

/// Maximum entries per readdir request.
const READDIR_MAX: u32 = 2048;

/// From so many entries on, a listing of names alone starts no survey.
const UNSURVEYED_MIN: u64 = 128;

impl Dfs {
    /// At most `limit` entries of a directory after cookie `after`.
    pub async fn readdir(
        &self,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Listing, Error> {
        // Names of 255 bytes with attributes must fit into one reply.
        let limit = limit.min(READDIR_MAX);
        let backlog = &self.core.master.backlog;
        let edits = tokio::select! {
            biased;
            edits = backlog.until_stalled(|unsent| unsent.edits(inode)) => edits,
            listing = self.list_applied(inode, after, limit, attrs) => return listing,
        };
        Box::pin(self.list_edited((inode, edits), after, limit, attrs)).await
    }

    /// Lists a directory from the cache, or at the master once that has all its changes.
    async fn list_applied(
        &self,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Listing, Error> {
        let before = self.core.attrs.attr(inode, self.now());
        let before = before.map(|(directory, _)| directory);
        if let Some(directory) = &before
            && let Some(listing) = self.listed(directory, after, limit, attrs)
        {
            return Ok(listing);
        }
        // A survey would lease every entry.
        let wants_names = !attrs
            && before
                .as_ref()
                .is_some_and(|known| known.size >= UNSURVEYED_MIN);
        if after == 0
            && !wants_names
            && self.fetch_after_miss(inode, None).await.is_some()
            && let Some((directory, _)) = self.core.attrs.attr(inode, self.now())
            && let Some(listing) = self.listed(&directory, after, limit, attrs)
        {
            return Ok(listing);
        }
        let master = &self.core.master;
        let asked = ask!(master, "a directory", readdir(inode, after, limit, attrs));
        let Reply { source, answer, .. } = asked.await?;
        let mut listing = answer;
        let now = self.now();
        let same = |(directory, _): &(Attr, Duration)| {
            let version = before.as_ref().map(|before| before.data_version);
            version == Some(directory.data_version)
        };
        if let Some((directory, _)) = self.core.attrs.attr(inode, now).filter(same) {
            self.core.listings.learn(&directory, after, &listing);
        }
        for entry in &mut listing.entries {
            if let Some(attr) = entry.attr.take() {
                let named = Some(attr.inode);
                let attrs = &self.core.attrs;
                attrs.learn_name(inode, &entry.name, named, source, now);
                entry.attr = Some(self.learn(attr, source));
                attrs.learn_place(entry.inode, inode, &entry.name);
                // A newer reply may have moved the directory.
                let is_here = || attrs.old_name(inode, &entry.name) == named;
                if entry.kind == FileKind::Directory && is_here() {
                    attrs.learn_parent(entry.inode, inode);
                }
            }
        }
        Ok(listing)
    }

    /// Returns part of a listing from the cache, with all attributes if `attrs`.
    fn listed(&self, directory: &Attr, after: Cookie, limit: u32, attrs: bool) -> Option<Listing> {
        let limit = usize::try_from(limit).unwrap_or(usize::MAX);
        let mut listing = self.core.listings.part(directory, after, limit)?;
        if attrs {
            for entry in &mut listing.entries {
                entry.attr = Some(self.try_getattr(entry.inode)?);
            }
        }
        Some(listing)
    }

    /// Lists a directory beside a stalled backlog. Added names get the cookies that the delivery will
    /// give them, so a listing can continue after it.
    async fn list_edited(
        &self,
        (inode, mut edits): (InodeId, Edits),
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Listing, Error> {
        let mut listing = Listing {
            entries: Vec::new(),
            complete: edits.is_new,
            next: FIRST_COOKIE,
        };
        let mut from = after;
        // A page may have only removed names.
        while listing.entries.is_empty() && !listing.complete {
            let readdir = |client: MasterClient, context, session| async move {
                client
                    .readdir(context, session, inode, from, limit, attrs)
                    .await
            };
            let Reply { source, answer, .. } =
                self.core.master.ask("a directory", None, readdir).await?;
            (listing.complete, listing.next) = (answer.complete, answer.next);
            for mut entry in answer.entries {
                from = entry.cookie;
                match edits.names.get(&entry.name) {
                    Some(&Edit {
                        inode: Some(new),
                        rank: None,
                        ..
                    }) if new != entry.inode => {
                        let entry = self.edited(entry.cookie, entry.name, new, attrs).await?;
                        listing.entries.extend(entry);
                    }
                    Some(edit) if edit.was_removed || edit.inode != Some(entry.inode) => {}
                    // The master may have applied the edit, without a reply.
                    _ => {
                        edits.names.remove(&entry.name);
                        entry.attr = entry.attr.map(|attr| self.learn(attr, source));
                        listing.entries.push(entry);
                    }
                }
            }
        }
        let added = edits.names.into_iter().filter_map(|(name, edit)| {
            let cookie = listing.next + edit.rank?;
            (listing.complete && cookie > after).then_some((cookie, name, edit.inode?))
        });
        let mut added = Vec::from_iter(added);
        added.sort_unstable_by_key(|(cookie, ..)| *cookie);
        for (cookie, name, inode) in added {
            if listing.entries.len() >= limit as usize {
                listing.complete = false;
                break;
            }
            let entry = self.edited(cookie, name, inode, attrs).await?;
            listing.entries.extend(entry);
        }
        listing.next += edits.additions;
        Ok(listing)
    }

    /// The entry of an edited name, unless another client has removed its inode.
    async fn edited(
        &self,
        cookie: Cookie,
        name: Name,
        inode: InodeId,
        attrs: bool,
    ) -> Result<Option<Entry>, Error> {
        match self.getattr(inode).await {
            Err(Error::Refused(FsError::Stale(_))) => Ok(None),
            found => found.map(|attr| {
                Some(Entry {
                    cookie,
                    name,
                    inode,
                    kind: attr.kind,
                    attr: attrs.then_some(attr),
                })
            }),
        }
    }
}

/// A handle of an open directory, for [`Dfs::sync_directory`].
#[derive(Debug)]
pub struct DirectoryHandle {
    inode: InodeId,
    losses: Mutex<Observer>,
}

impl Dfs {
    /// Opens a directory. Makes no request.
    pub fn open_directory(&self, inode: InodeId) -> DirectoryHandle {
        let losses = Mutex::new(Observer::opened_at(self.now()));
        DirectoryHandle { inode, losses }
    }

    /// fsync(2) of a directory: puts all acknowledged namespace changes into the synced log. Each
    /// handle fails once if a change of this directory was lost.
    pub async fn sync_directory(&self, directory: &DirectoryHandle) -> Result<(), Error> {
        let inode = directory.inode;
        // Without the lease, the directory may have another client's unsynced change.
        if self.try_getattr(inode).is_none() || !self.core.master.is_all_synced() {
            self.core.master.sync_names(&[inode]).await?;
        }
        self.check_directory(directory).await
    }

    /// Waits until the master has applied the deferred changes of these directories, and if it `syncs`, until they are
    /// durable. [`Dfs::check_directory`] then reports those that it has set aside.
    pub(crate) async fn deliver(&self, directories: &[InodeId], syncs: bool) -> Result<(), Error> {
        let master = &self.core.master;
        if syncs && !master.is_all_synced() {
            return master.sync_names(directories).await;
        }
        master.drain_current().await?;
        master.follow_backlog(directories).await
    }

    /// Fails once if a change of this directory was lost.
    pub(crate) async fn check_directory(&self, directory: &DirectoryHandle) -> Result<(), Error> {
        self.core
            .report_losses(directory.inode, &directory.losses)
            .await
    }

    /// Like [`Dfs::sync_directory`], for all directories. Fails once if the end of a session may
    /// have lost any change.
    pub async fn sync_names(&self) -> Result<(), Error> {
        let master = &self.core.master;
        master.sync_names(&[]).await?;
        master.await_backlog().await?;
        master.lost.report_any()
    }
}
