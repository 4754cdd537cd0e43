//! The root's newest known attributes, which answer while the master is silent.
//!
//! `df`, `umount` and `ls -l` of the mount point's parent read them, and must end in an outage. All
//! other requests for the root wait, as in every directory. That includes the permission check of a path
//! through the root, because another mount may have changed its owner or mode.

use super::caller;
use crate::top;
use bytes::Bytes;
use dfs_client::{Dfs, Error, FoundAcl};
use dfs_proto::{
    attr::{AclKind, Attr},
    error::FsError,
    id::InodeId,
    time::Timestamp,
};
use parking_lot::Mutex;
use std::{future::Future, pin::pin, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// How long the first request of an outage waits, and each later one. One command makes several.
const FIRST_WAIT: Duration = Duration::from_millis(500);
const LATER_WAIT: Duration = Duration::from_millis(20);

/// Requests within this time belong to one outage.
const OUTAGE_GAP: Duration = Duration::from_secs(2);

/// Interval between checks whether the root's extended attributes may have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The last known state of the root.
#[derive(Debug)]
pub(crate) struct Root {
    dfs: Dfs,
    attr: Mutex<Attr>,
    extended: Mutex<Extended>,
    /// The time of the last answer from memory.
    recalled: Mutex<Option<Instant>>,
}

/// The names of the root's extended attributes, and its ACLs.
#[derive(Debug, Default)]
struct Extended {
    /// The root's change time before they were fetched.
    ctime: Option<Timestamp>,
    names: Vec<Bytes>,
    acls: Vec<(AclKind, FoundAcl)>,
}

impl Root {
    /// Fetches the root's attributes.
    pub(crate) async fn learn(dfs: &Dfs) -> Result<Root, Error> {
        let inode = top::get();
        let attr = match dfs.getattr(inode).await {
            // A successor must still send the changes of a mount whose subdirectory is removed.
            Err(Error::Refused(FsError::Stale(_))) => Attr {
                inode,
                links: 0,
                xattrs: 0,
                ..dfs.getattr(InodeId::ROOT).await?
            },
            found => found?,
        };
        Ok(Root {
            dfs: dfs.clone(),
            attr: Mutex::new(attr),
            extended: Mutex::default(),
            recalled: Mutex::default(),
        })
    }

    /// Keeps the extended attributes known. Never returns.
    pub(crate) async fn follow(self: Arc<Self>) {
        loop {
            if let Err(error) = self.learn_extended().await {
                tracing::debug!("cannot fetch the root's extended attributes: {error}");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Fetches the extended attributes, if the root has any and has changed.
    pub(crate) async fn learn_extended(&self) -> Result<(), Error> {
        let attr = self.newest();
        if attr.xattrs == 0 || self.extended.lock().ctime == Some(attr.ctime) {
            return Ok(());
        }
        let mut acls = Vec::new();
        for kind in [AclKind::Access, AclKind::Default] {
            if attr.acls.has(kind) {
                let found = self.dfs.acl(top::get(), kind).await?;
                acls.extend(found.map(|found| (kind, found)));
            }
        }
        let (ctime, names) = (Some(attr.ctime), self.dfs.listxattr(top::get()).await?);
        *self.extended.lock() = Extended { ctime, names, acls };
        Ok(())
    }

    /// Returns an inode's attributes.
    pub(crate) async fn getattr(&self, inode: InodeId) -> Result<Attr, Error> {
        let work = self.dfs.getattr_of_open(inode);
        self.or_known(inode, work, |attr| Some(Ok(attr))).await
    }

    /// Returns an extended attribute. Only its absence can come from memory.
    pub(crate) async fn getxattr(&self, inode: InodeId, name: Bytes) -> Result<Bytes, Error> {
        let known = |attr| {
            let is_absent = !self.names(&attr)?.contains(&name);
            is_absent.then_some(Err(FsError::NoAttribute.into()))
        };
        let work = self.dfs.getxattr(inode, name.clone());
        self.or_known(inode, work, known).await
    }

    /// Lists extended attributes.
    pub(crate) async fn listxattr(&self, inode: InodeId) -> Result<Vec<Bytes>, Error> {
        let known = |attr| self.names(&attr).map(Ok);
        self.or_known(inode, self.dfs.listxattr(inode), known).await
    }

    /// Returns an ACL. One that was never fetched is awaited, because the mode alone could grant more.
    pub(crate) async fn acl(
        &self,
        inode: InodeId,
        kind: AclKind,
    ) -> Result<Option<FoundAcl>, Error> {
        let work = async {
            if kind == AclKind::Access
                && let Some(found) = self.dfs.hot_acl(inode).await
            {
                return Ok(found);
            }
            match self.dfs.getattr_of_open(inode).await?.acls.has(kind) {
                true => self.dfs.acl(inode, kind).await,
                false => Ok(None),
            }
        };
        let known = |attr: Attr| {
            let extended = self.extended.lock();
            let found = extended.acls.iter().find(|(of, _)| *of == kind);
            match attr.acls.has(kind) {
                true => found.map(|(_, acl)| Ok(Some(acl.clone()))),
                false => Some(Ok(None)),
            }
        };
        self.or_known(inode, work, known).await
    }

    /// Whether a request about `inode` was answered from memory after this time.
    pub(crate) fn has_recalled(&self, inode: InodeId, since: Instant) -> bool {
        inode == top::get() && self.recalled.lock().is_some_and(|at| at > since)
    }

    fn newest(&self) -> Attr {
        let mut attr = self.attr.lock();
        if let Some(known) = self.dfs.last_known(top::get()) {
            *attr = known;
        }
        attr.clone()
    }

    /// The names of the extended attributes, if as many are known as `attr` counts.
    fn names(&self, attr: &Attr) -> Option<Vec<Bytes>> {
        let names = &self.extended.lock().names;
        match usize::try_from(attr.xattrs) {
            Ok(0) => Some(Vec::new()),
            count => (count == Ok(names.len())).then(|| names.clone()),
        }
    }

    /// Awaits `work`. For the root in an outage, `known` may answer from its newest attributes instead.
    async fn or_known<T>(
        &self,
        inode: InodeId,
        work: impl Future<Output = Result<T, Error>>,
        known: impl Fn(Attr) -> Option<Result<T, Error>>,
    ) -> Result<T, Error> {
        if inode != top::get() {
            return work.await;
        }
        let mut work = pin!(work);
        let is_recent = |at: Instant| at.elapsed() < OUTAGE_GAP;
        let mut wait = match self.recalled.lock().is_some_and(is_recent) {
            true => LATER_WAIT,
            false => FIRST_WAIT,
        };
        loop {
            if let Ok(answer) = timeout(wait, &mut work).await {
                return answer;
            }
            // A master that renews the lease is only slow.
            if self.dfs.is_cut_off()
                && !caller::is_walking()
                && let Some(answer) = known(self.newest())
            {
                *self.recalled.lock() = Some(Instant::now());
                return answer;
            }
            wait = FIRST_WAIT / 2;
        }
    }
}
