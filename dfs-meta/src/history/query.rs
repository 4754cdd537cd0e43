//! Short queries of the history: removed names, the versions of a name, and expired versions.

use super::{
    earlier,
    sight::Sight,
    tree::{self, NOW},
};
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
    service::{Asker, PastEntries, PastEntry},
};
use std::ops::{Bound, ControlFlow, Range};

/// The names that one call visits.
const NAMES_MAX: usize = 512;

/// Checks that a caller may list a present directory. Returns it and the earlier directories of its
/// path, each with its snapshots, newest first.
pub fn places(
    read: &impl Rows,
    asker: &Asker,
    directory: InodeId,
) -> Result<Vec<(InodeId, Range<u32>)>, FsError> {
    if !Sight::new(read, asker)?.lists(read, NOW, directory)? {
        return Err(FsError::Denied("this user may not read it".to_owned()));
    }
    directory::directory(read, directory)?;
    let mut places = earlier::directories(read, asker.root, &asker.path)?;
    if !places
        .iter()
        .any(|(one, during)| (*one, during.end) == (directory, NOW))
    {
        places.clear();
    }
    // The directory brings along its past from other paths.
    places.retain(|(one, _)| *one != directory);
    places.insert(0, (directory, 0..NOW));
    Ok(places)
}

/// Lists the names that a directory has lost after `after`, except those in use again. Returns the
/// last name visited if more may follow. The user may not be allowed to learn that one.
pub fn removed(
    read: &impl Rows,
    asker: &Asker,
    parent: InodeId,
    mut after: Option<Name>,
    entries: &mut Vec<PastEntry>,
) -> Result<Option<Name>, FsError> {
    places(read, asker, parent)?;
    let sight = Sight::new(read, asker)?;
    for _ in 0..NAMES_MAX {
        let Some(name) = tree::next_ended(read, parent, after.as_ref())? else {
            return Ok(None);
        };
        if !read.has::<DirentRow>((parent, &name))?
            && let Some(one) = tree::last_loss(read, (&sight.history, NOW), parent, &name)?
            && let Some(old) = one.row(read)?
            && sight.lists(read, one.snapshot.number, parent)?
        {
            let (snapshot, entry) = (one.snapshot.number, (parent, &name));
            let is_open = sight.reads(read, snapshot, entry, (one.inode, &old), None)?;
            let remover = one.remover().filter(|_| is_open);
            entries.push(PastEntry {
                name: name.clone(),
                attr: old.attr(one.inode),
                snapshot: one.snapshot.time,
                removed: Some(one.time),
                remover: remover.map(|by| (by.uid, by.program.clone())),
            });
        }
        after = Some(name);
    }
    Ok(after)
}

/// The directory and inode that a name has in a snapshot, if the caller may learn it.
pub(super) fn entry_in(
    past: &Past<'_, impl Rows>,
    sight: &Sight,
    places: &[(InodeId, Range<u32>)],
    name: &Name,
) -> Result<Option<(InodeId, InodeId)>, Damage> {
    for (directory, during) in places {
        if during.contains(&past.snapshot)
            && let Some(DirentRow { inode, .. }) = past.row((*directory, name))?
            && sight.lists(past.read, past.snapshot, *directory)?
        {
            return Ok(Some((*directory, inode)));
        }
    }
    Ok(None)
}

/// The different states of a name, each with the first retained snapshot that has it.
pub fn states(
    read: &impl Rows,
    asker: &Asker,
    parent: InodeId,
    name: &Name,
) -> Result<PastEntries, FsError> {
    let (places, sight) = (places(read, asker, parent)?, Sight::new(read, asker)?);
    let mut entries = Vec::new();
    for one in &sight.history.snapshots {
        let snapshot = one.number;
        let past = Past { read, snapshot };
        if let Some((_, inode)) = entry_in(&past, &sight, &places, name)?
            && let Some(row) = tree::linked(&past, inode)?
        {
            entries.push(PastEntry {
                name: name.clone(),
                attr: row.attr(inode),
                snapshot: one.time,
                removed: None,
                remover: None,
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
