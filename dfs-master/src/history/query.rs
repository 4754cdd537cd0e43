//! Short queries of the history: removed names, the versions of a name, and expired versions.

use super::tree::{self, Prefer};
use crate::{
    namespace::directory,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes, KeyRange, all},
        past::{Past, versions},
        rows::{DirentRow, HistoryRow},
        txn::Rows,
    },
};
use bytes::Bytes;
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{PastEntries, PastEntry},
};
use std::ops::{Bound, ControlFlow};

/// The names that one page visits.
const NAMES_MAX: usize = 512;

/// A page of the names that a directory has lost. Omits names that are in use again or were renamed.
pub fn removed(
    read: &impl Rows,
    parent: InodeId,
    after: Option<&Name>,
) -> Result<PastEntries, FsError> {
    directory::directory(read, parent)?;
    let history = read.row::<HistoryRow>(())?.unwrap_or_default();
    let mut range = tree::entry_versions(parent, None);
    if let Some(name) = after.map(Name::as_bytes) {
        let (of, until) = (&*Key::Dirent { parent, name }.bytes(), u32::MAX);
        range.from = Bound::Excluded(Key::Version { of, until }.bytes());
    }
    let at = |snapshot| Past { read, snapshot };
    let (removals, next) = tree::removals(
        &at(u32::MAX),
        (&history, u32::MAX),
        &range,
        NAMES_MAX,
        Prefer::Content,
    )?;
    let mut entries = Vec::new();
    for one in removals {
        let inode = one.row.inode;
        let Some(old) = tree::linked(&at(one.snapshot.number), inode)? else {
            continue;
        };
        let is_moved = tree::is_moved(&at(u32::MAX), inode, &old)?;
        if !is_moved && !read.has::<DirentRow>((parent, &one.name))? {
            entries.push(PastEntry {
                name: one.name,
                attr: old.attr(inode),
                snapshot: one.snapshot.time,
                removed: Some(one.time),
            });
        }
    }
    Ok(PastEntries { entries, next })
}

/// The different states of a name, each with the first retained snapshot that has it.
pub fn states(read: &impl Rows, parent: InodeId, name: &Name) -> Result<PastEntries, FsError> {
    directory::directory(read, parent)?;
    let mut entries = Vec::new();
    for one in read.row::<HistoryRow>(())?.unwrap_or_default().snapshots {
        let past = Past {
            read,
            snapshot: one.number,
        };
        if let Some(DirentRow { inode, .. }) = past.row((parent, name))?
            && let Some(row) = tree::linked(&past, inode)?
        {
            entries.push(PastEntry {
                name: name.clone(),
                attr: row.attr(inode),
                snapshot: one.time,
                removed: None,
            });
        }
    }
    entries.dedup_by_key(|one| (one.attr.inode, one.attr.ctime, one.attr.size));
    Ok(PastEntries {
        entries,
        next: None,
    })
}

/// Visits `limit` versions after the key `after`. Returns the keys of those that no retained snapshot
/// contains, and the key after which more may follow.
pub fn expired(
    read: &impl Rows,
    after: Option<KeyBytes>,
    limit: usize,
) -> Result<(Vec<Bytes>, Option<KeyBytes>), Damage> {
    let history = read.row::<HistoryRow>(())?.unwrap_or_default();
    let all = all::versions().prefix();
    let from = after.map_or(all.from, Bound::Excluded);
    let (mut keys, mut next, mut visited) = (Vec::new(), None, 0);
    versions(read, &KeyRange { from, ..all }, |of, until, version| {
        let key = Key::Version { of, until };
        if history.newest_in(version.since..until).is_none() {
            keys.push(Bytes::copy_from_slice(&key.bytes()));
        }
        visited += 1;
        next = (visited == limit).then(|| key.bytes());
        Ok(next.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(())))
    })?;
    Ok((keys, next))
}
