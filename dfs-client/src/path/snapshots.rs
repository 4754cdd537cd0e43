//! The lookups and opens of a session that shows one snapshot, as `dfs mount --at` does.
//!
//! The master answers by path, and checks the user's permissions both then and now (H6).

use super::session::{Session, Snapshot};
use crate::{error::Error, file::SnapshotFile};
use dfs_host::{
    clock::{Clock, SystemClock},
    report::snapshot_time,
    times::{parse_instant, select},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    id::InodeId,
    name::Name,
    service::{Asker, SnapshotAnswer, SnapshotDirectory, SnapshotQuery, SnapshotRequest},
    view::Entry,
};
use lru::LruCache;
use nix::errno::Errno;
use parking_lot::Mutex;
use std::{
    collections::HashMap,
    io::{self, ErrorKind, Result},
    num::NonZeroUsize,
    time::Duration,
};

/// The cached lookups.
const FOUND_MAX: NonZeroUsize = NonZeroUsize::new(32_768).expect("is not 0");
/// The time for which a lookup outlasts the loss of its permission, as in a mount. Each open is checked anew.
const FOUND_TERM: Duration = Duration::from_secs(60);

/// A spelling that means only this snapshot, at any later time. No snapshot's name has a slash.
pub(super) fn exact_name(one: &SnapshotDirectory) -> String {
    format!("{}/{}", snapshot_time(one.time), one.snapshot)
}

/// Finds the snapshot for a name, a time or an [`exact_name`].
pub(super) fn find(at: &Session, text: &str) -> Result<SnapshotDirectory> {
    let invalid = |why: String| io::Error::new(ErrorKind::InvalidInput, why);
    let request = request(at, 0, Vec::new(), SnapshotQuery::Snapshots);
    let SnapshotAnswer::Snapshots(all) = at.wait(at.dfs.past(&request))? else {
        return Err(unfitting());
    };
    if text.contains('/') {
        let why = || {
            invalid(format!(
                "the snapshot {text} has expired, or belongs to another cluster"
            ))
        };
        return all
            .into_iter()
            .find(|one| exact_name(one) == text)
            .ok_or_else(why);
    }
    let time = parse_instant(text, SystemClock.wall()).map_err(|why| invalid(why.to_string()))?;
    let spelling = time.map_or_else(|| text.trim().to_owned(), snapshot_time);
    select(&all, &spelling)
        .cloned()
        .map_err(|why| invalid(why.to_string()))
}

fn request(at: &Session, snapshot: u32, path: Vec<Name>, query: SnapshotQuery) -> SnapshotRequest {
    SnapshotRequest {
        asker: Asker {
            user: at.user.clone(),
            is_privileged: at.user.uid == 0,
            path,
            root: InodeId::ROOT,
        },
        knows_groups: true,
        base: InodeId::ROOT,
        snapshot,
        query,
    }
}

fn unfitting() -> io::Error {
    Error::Unfitting("to a question about the past".to_owned()).into()
}

impl Snapshot {
    /// Selects a snapshot, and pins it.
    pub(super) fn new(at: &Session, text: &str) -> Result<Snapshot> {
        let found = find(at, text)?;
        let name = exact_name(&found);
        let root = Attr {
            inode: InodeId::ROOT,
            ..found.attr
        };
        let past = Snapshot {
            name,
            snapshot: found.snapshot,
            pinned_by: Mutex::default(),
            directories: Mutex::new(HashMap::from([(InodeId::ROOT, (Vec::new(), root))])),
            found: Mutex::new(LruCache::sparse(FOUND_MAX)),
        };
        past.pin(at).map(|()| past)
    }

    /// Pins the snapshot once in each session. After a refusal, reads work until it expires.
    fn pin(&self, at: &Session) -> Result<()> {
        let session = at.dfs.session_id();
        if *self.pinned_by.lock() != session {
            *self.pinned_by.lock() = at.wait(async {
                match at.dfs.pin_snapshots(&[self.snapshot]).await {
                    Err(Error::Refused(_)) => Ok(session),
                    pinned => pinned.map(Some),
                }
            })?;
        }
        Ok(())
    }

    fn directory(&self, inode: InodeId) -> Result<(Vec<Name>, Attr)> {
        let known = self.directories.lock().get(&inode).cloned();
        known.ok_or(Errno::ENOTDIR.into())
    }

    fn about(
        &self,
        at: &Session,
        (directory, name): (InodeId, Option<&Name>),
        query: SnapshotQuery,
    ) -> Result<SnapshotRequest> {
        self.pin(at)?;
        let (mut path, _) = self.directory(directory)?;
        path.extend(name.cloned());
        Ok(request(at, self.snapshot, path, query))
    }

    fn learn(&self, at: &Session, (directory, name): (InodeId, &Name), attr: &Attr) -> Result<()> {
        if attr.kind == FileKind::Directory {
            let (mut path, _) = self.directory(directory)?;
            path.push(name.clone());
            self.directories
                .lock()
                .insert(attr.inode, (path, attr.clone()));
        }
        let found = (at.dfs.now(), attr.clone());
        self.found.lock().put((directory, name.clone()), found);
        Ok(())
    }

    pub(super) fn attr(&self, directory: InodeId) -> Result<Attr> {
        self.directory(directory).map(|(_, attr)| attr)
    }

    pub(super) fn lookup(&self, at: &Session, directory: InodeId, name: &Name) -> Result<Attr> {
        let known = self.found.lock().get(&(directory, name.clone())).cloned();
        if let Some((_, attr)) = known.filter(|(since, _)| at.dfs.now() < *since + FOUND_TERM) {
            return Ok(attr);
        }
        let request = self.about(at, (directory, Some(name)), SnapshotQuery::Stat)?;
        let SnapshotAnswer::Attr(attr) = at.wait(at.dfs.past(&request))? else {
            return Err(unfitting());
        };
        self.learn(at, (directory, name), &attr).map(|()| attr)
    }

    /// An entry has no attributes if its file has left the snapshot. Its lookup then fails.
    pub(super) fn entries(&self, at: &Session, directory: InodeId) -> Result<Vec<Entry>> {
        let (mut entries, mut after) = (Vec::new(), None);
        loop {
            let request = self.about(at, (directory, None), SnapshotQuery::List(after))?;
            let SnapshotAnswer::Page(page, next) = at.wait(at.dfs.past(&request))? else {
                return Err(unfitting());
            };
            for one in page {
                if let Some(attr) = &one.attr {
                    self.learn(at, (directory, &one.name), attr)?;
                }
                entries.push(Entry {
                    kind: one.attr.as_ref().map_or(FileKind::File, |attr| attr.kind),
                    cookie: 0,
                    name: one.name,
                    inode: one.inode,
                    attr: one.attr,
                });
            }
            if next.is_none() {
                return Ok(entries);
            }
            after = next;
        }
    }

    /// Opens a file, or a symbolic link, whose content is its target.
    pub(super) fn open(
        &self,
        at: &Session,
        directory: InodeId,
        name: &Name,
    ) -> Result<SnapshotFile> {
        let request = self.about(at, (directory, Some(name)), SnapshotQuery::Open)?;
        at.wait(at.dfs.open_past(request))
    }
}
