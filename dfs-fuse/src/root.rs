//! Serves the mount's root directory from its last known state when the cluster is unreachable.
//!
//! `df`, `ls` of the mount point and `umount` must not hang with every daemon down. A hanging mount
//! point makes the machine hard to administer. Requests for the root therefore have a short
//! timeout.

use crate::errno;
use bytes::Bytes;
use dfs_client::{Dfs, Error, FoundAcl};
use dfs_proto::{
    attr::{AclKind, Attr},
    error::FsError,
    id::InodeId,
    view::{Cookie, ENTRIES_PER_ANSWER_MAX, Listing},
};
use parking_lot::Mutex;
use std::{
    future::Future,
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Timeout of a request for the root.
const TIMEOUT: Duration = Duration::from_millis(600);

/// Timeout during an outage. `ls` makes several requests and should finish within a second.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(100);

/// The full timeout applies again after this time, since the master may only be distant.
const SILENCE: Duration = Duration::from_secs(10);

/// The last known state of the root.
#[derive(Debug)]
pub(crate) struct Root {
    attr: Mutex<Attr>,
    /// The first entries, with attributes, and their directory version.
    listing: Mutex<(Listing, Option<u64>)>,
    /// The root's ACLs, as last fetched.
    access: Mutex<Option<FoundAcl>>,
    default: Mutex<Option<FoundAcl>>,
    /// When a request timed out, unless a later one succeeded.
    silent: Mutex<Option<Instant>>,
    /// The master answered a probe while that request waited.
    was_heard: AtomicBool,
}

impl Root {
    /// Fetches the root's initial state.
    pub(crate) async fn learn(dfs: &Dfs) -> Result<Root, Error> {
        let attr = dfs.getattr(InodeId::ROOT).await?;
        let listing = dfs
            .readdir(InodeId::ROOT, 0, ENTRIES_PER_ANSWER_MAX, true)
            .await?;
        let acls = attr.acls;
        let acl = |kind| async move {
            match acls.has(kind) {
                true => dfs.acl(InodeId::ROOT, kind).await,
                false => Ok(None),
            }
        };
        let (access, default) = (acl(AclKind::Access).await?, acl(AclKind::Default).await?);
        Ok(Root {
            attr: Mutex::new(attr),
            listing: Mutex::new((listing, version(dfs))),
            access: Mutex::new(access),
            default: Mutex::new(default),
            silent: Mutex::default(),
            was_heard: AtomicBool::default(),
        })
    }

    /// Like [`Root::learn`] for a successor, whose programs must not wait for a listing.
    pub(crate) async fn inherit(dfs: &Dfs) -> Result<Root, Error> {
        let listing = Listing {
            entries: Vec::new(),
            complete: false,
            next: Cookie::MAX,
        };
        Ok(Root {
            attr: Mutex::new(dfs.getattr(InodeId::ROOT).await?),
            listing: Mutex::new((listing, None)),
            access: Mutex::default(),
            default: Mutex::default(),
            silent: Mutex::default(),
            was_heard: AtomicBool::default(),
        })
    }

    /// Fetches the rest after [`Root::inherit`].
    pub(crate) async fn complete(&self, dfs: &Dfs) -> Result<(), Error> {
        dfs.statfs(InodeId::ROOT).await?;
        let learned = Root::learn(dfs).await?;
        *self.listing.lock() = learned.listing.into_inner();
        *self.access.lock() = learned.access.into_inner();
        *self.default.lock() = learned.default.into_inner();
        Ok(())
    }

    /// Returns an inode's attributes. The root falls back to its last known ones.
    pub(crate) async fn getattr(&self, dfs: &Dfs, inode: InodeId) -> Result<Attr, Error> {
        if inode != InodeId::ROOT {
            return dfs.getattr_of_open(inode).await;
        }
        match self.answer(dfs, dfs.getattr(inode)).await {
            Some(attr) => {
                let attr = attr?;
                self.attr.lock().clone_from(&attr);
                Ok(attr)
            }
            None => Ok(self.attr.lock().clone()),
        }
    }

    /// Lists a directory. The root falls back to its last known entries.
    ///
    /// An error follows those entries if they are incomplete or outdated. A tool that copies or
    /// compares trees must not mistake them for the whole directory.
    pub(crate) async fn readdir(
        &self,
        dfs: &Dfs,
        inode: InodeId,
        after: Cookie,
        limit: u32,
        attrs: bool,
    ) -> Result<Listing, Error> {
        if inode != InodeId::ROOT {
            return dfs.readdir(inode, after, limit, attrs).await;
        }
        let keep = |listing: &Listing| {
            if after == 0 && attrs {
                *self.listing.lock() = (listing.clone(), version(dfs));
            }
        };
        match self
            .answer(dfs, dfs.readdir(inode, after, limit, attrs))
            .await
        {
            Some(listing) => {
                let listing = listing?;
                keep(&listing);
                Ok(listing)
            }
            None => {
                let (mut known, of) = self.listing.lock().clone();
                known.entries.retain(|entry| entry.cookie > after);
                known.complete &= of == version(dfs);
                if !known.complete {
                    // Do not skip entries created since the listing was saved.
                    known.next = Cookie::MAX;
                }
                if !known.complete && self.is_master_up(dfs).await {
                    // The master is up. The listing is slow because it waits for other mounts'
                    // writes.
                    let listing = dfs.readdir(inode, after, limit, attrs).await?;
                    *self.silent.lock() = None;
                    keep(&listing);
                    return Ok(listing);
                }
                match known.entries.is_empty() && !known.complete {
                    true => Err(Error::TimedOut {
                        waited_for: "the entries of the root".to_owned(),
                        after: TIMEOUT,
                    }),
                    false => Ok(known),
                }
            }
        }
    }

    /// Returns an extended attribute. On timeout, a root last known to have none reports none,
    /// because `ls -l` asks before it prints anything.
    pub(crate) async fn getxattr(
        &self,
        dfs: &Dfs,
        inode: InodeId,
        name: Bytes,
    ) -> Result<Bytes, Error> {
        if inode != InodeId::ROOT || self.attr.lock().xattrs > 0 {
            return dfs.getxattr(inode, name).await;
        }
        let none = Err(Error::Refused(FsError::NoAttribute));
        self.answer(dfs, dfs.getxattr(inode, name))
            .await
            .unwrap_or(none)
    }

    /// Returns an ACL. The root falls back to its last known one.
    ///
    /// An ACL that exists but was never fetched is an error. The mode alone could grant more.
    pub(crate) async fn acl(
        &self,
        dfs: &Dfs,
        inode: InodeId,
        kind: AclKind,
    ) -> Result<Option<FoundAcl>, Error> {
        if !self.getattr(dfs, inode).await?.acls.has(kind) {
            return Ok(None);
        }
        if inode != InodeId::ROOT {
            return dfs.acl(inode, kind).await;
        }
        let known = || match kind {
            AclKind::Access => &self.access,
            AclKind::Default => &self.default,
        };
        let answer = self.answer(dfs, dfs.acl(inode, kind)).await;
        let last = known().lock().clone();
        let found = match answer {
            Some(found) => found?,
            None if last.is_some() => return Ok(last),
            None if self.is_master_up(dfs).await => {
                // The master is only slow.
                let found = dfs.acl(inode, kind).await?;
                *self.silent.lock() = None;
                found
            }
            None => {
                return Err(Error::TimedOut {
                    waited_for: "the ACL of the root".to_owned(),
                    after: TIMEOUT,
                });
            }
        };
        known().lock().clone_from(&found);
        Ok(found)
    }

    /// Whether `inode` is the root and a request for it timed out recently.
    pub(crate) fn is_silent(&self, inode: InodeId) -> bool {
        let since = *self.silent.lock();
        inode == InodeId::ROOT && since.is_some_and(|since| since.elapsed() < SILENCE)
    }

    /// Lists extended attributes, with the fallback of [`Root::getxattr`].
    pub(crate) async fn listxattr(&self, dfs: &Dfs, inode: InodeId) -> Result<Vec<Bytes>, Error> {
        if inode != InodeId::ROOT || self.attr.lock().xattrs > 0 {
            return dfs.listxattr(inode).await;
        }
        let none = Ok(Vec::new());
        self.answer(dfs, dfs.listxattr(inode)).await.unwrap_or(none)
    }

    /// Probes the master after a timeout. A busy or distant one needs more time than an outage allows.
    async fn is_master_up(&self, dfs: &Dfs) -> bool {
        let patience = match self.was_heard.load(Ordering::Relaxed) {
            true => TIMEOUT,
            false => OUTAGE_TIMEOUT,
        };
        dfs.is_heard(patience).await
    }

    /// Runs `work`. Returns `None` on timeout or cluster failure.
    async fn answer<T>(
        &self,
        dfs: &Dfs,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Option<Result<T, Error>> {
        let was_silent = self.is_silent(InodeId::ROOT);
        let patience = match was_silent {
            true => OUTAGE_TIMEOUT,
            false => TIMEOUT,
        };
        let probe = async {
            sleep(OUTAGE_TIMEOUT).await;
            dfs.is_heard(TIMEOUT).await
        };
        let mut work = pin!(timeout(patience, work));
        let (answer, is_heard) = tokio::select! {
            biased;
            answer = &mut work => (answer.ok(), false),
            is_heard = probe => (work.await.ok(), is_heard),
        };
        let answer = answer.filter(|answer| !answer.as_ref().is_err_and(errno::is_alarming));
        if answer.is_some() {
            *self.silent.lock() = None;
        } else if !was_silent {
            self.was_heard.store(is_heard, Ordering::Relaxed);
            *self.silent.lock() = Some(Instant::now());
        }
        answer
    }
}

/// Returns the root's last known version.
fn version(dfs: &Dfs) -> Option<u64> {
    dfs.last_known(InodeId::ROOT).map(|root| root.data_version)
}
