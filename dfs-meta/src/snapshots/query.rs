//! Short queries of snapshots: removed names, the versions of a name, and the directories that have had a
//! path.
//!
//! A removed and restored directory is a new inode.

use super::{
    sight::Sight,
    tree::{self, NOW},
};
use crate::{
    namespace::directory,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes, KeyRange, all},
        row::{self, Row},
        rows::{DirentRow, InodeRow, SnapshotsRow},
        snapshot::{SnapshotView, versions},
        txn::{Direction, Rows},
        version::{End, Version, unstamped},
    },
};
use bytes::Bytes;
use dfs_proto::{
    change::{Remover, RemoverKind},
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Asker, RemovedName, SnapshotEntries, SnapshotEntry, Subject},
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
    let mut places = earlier_directories(read, asker.root, &asker.path)?;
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

/// Lists the removals of a name, or those in a directory after `after`. Returns the last name visited if
/// more may follow. The user may not be allowed to learn that one.
pub fn removed(
    read: &impl Rows,
    asker: &Asker,
    subject: &Subject,
    mut after: Option<Name>,
    all: &mut Vec<RemovedName>,
) -> Result<Option<Name>, FsError> {
    let places = places(read, asker, subject.directory)?;
    let sight = Sight::new(read, asker)?;
    if let Some(name) = &subject.name {
        all.extend(removals_of(read, &sight, &places, name)?);
        return Ok(None);
    }
    for _ in 0..NAMES_MAX {
        let Some(name) = tree::next_ended(read, subject.directory, after.as_ref())? else {
            return Ok(None);
        };
        all.extend(removals_of(read, &sight, &places, &name)?);
        after = Some(name);
        if all.len() >= NAMES_MAX {
            break;
        }
    }
    Ok(after)
}

/// The losses of a name that a person may want back, newest first.
///
/// The last loss counts if the name is free. Any other one must be the removal of a directory, or by a
/// process that writes no files, because programs remove and replace their own files all the time.
fn removals_of(
    read: &impl Rows,
    sight: &Sight,
    places: &[(InodeId, Range<u32>)],
    name: &Name,
) -> Result<Vec<RemovedName>, Damage> {
    let present = tree::present(read, places[0].0, name)?.map(|(_, row)| row);
    let (is_free, mut later) = (present.is_none(), Vec::from_iter(present));
    let mut all = Vec::new();
    for (directory, during) in places {
        let last = during.end.saturating_sub(1);
        for one in tree::removals(read, (&sight.history, last), *directory, name)? {
            let (snapshot, entry) = (one.snapshot.number, (*directory, name));
            let is_loss = during.contains(&snapshot) && one.is_loss(read, &sight.history)?;
            let Some(old) = one.row(read)?.filter(|_| is_loss) else {
                continue;
            };
            let is_by_hand = one
                .remover()
                .is_some_and(|by| by.kind != RemoverKind::Writer);
            let is_wanted = later.is_empty()
                || matches!(one.end, End::Removed(_)) && (old.is_directory() || is_by_hand);
            // A later file of the name may be its restored copy.
            if is_wanted
                && !later.iter().any(|row| tree::is_back(row, &old))
                && sight.lists(read, snapshot, *directory)?
            {
                let is_open = sight.reads(read, snapshot, entry, (one.inode, &old), None)?;
                let remover = one.remover().filter(|_| is_open);
                all.push(RemovedName {
                    name: name.clone(),
                    attr: old.attr(one.inode),
                    snapshot: one.snapshot.time,
                    removed: one.instant(),
                    remover: remover.map(|by| (by.uid, by.program.clone())),
                    command: remover.map(Remover::without_origin),
                    is_only: false,
                });
            }
            later.push(old);
        }
    }
    if let [only] = &mut all[..] {
        only.is_only = is_free && only.attr.btime == later[0].btime;
    }
    Ok(all)
}

/// The directory and inode that a name has in a snapshot, if the caller may learn it.
pub(super) fn entry_in(
    past: &SnapshotView<'_, impl Rows>,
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
) -> Result<SnapshotEntries, FsError> {
    let (places, sight) = (places(read, asker, parent)?, Sight::new(read, asker)?);
    let mut entries = Vec::new();
    for one in &sight.history.snapshots {
        let snapshot = one.number;
        let past = SnapshotView { read, snapshot };
        if let Some((_, inode)) = entry_in(&past, &sight, &places, name)?
            && let Some(row) = tree::linked(&past, inode)?
        {
            entries.push(SnapshotEntry {
                name: name.clone(),
                attr: row.attr(inode),
                snapshot: one.time,
                removed: None,
            });
        }
    }
    entries.dedup_by_key(|one| (one.attr.inode, one.attr.ctime, one.attr.size));
    Ok(SnapshotEntries {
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
    let history = read.row::<SnapshotsRow>(())?.unwrap_or_default();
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

/// The directories that had `path` from `root`, newest first, each with the numbers of the snapshots
/// in which it had the path. The present one's end at `u32::MAX`. Some numbers may have expired.
pub fn earlier_directories(
    read: &impl Rows,
    root: InodeId,
    path: &[Name],
) -> Result<Vec<(InodeId, Range<u32>)>, Damage> {
    let mut places = vec![(root, 0..u32::MAX)];
    for name in path {
        let mut below: Vec<(InodeId, Range<u32>)> = Vec::new();
        for (parent, outer) in places {
            for (inode, inner) in earlier_entries(read, parent, name)?.into_iter().rev() {
                let both = overlap(&outer, &inner);
                if both.is_empty() || !is_directory(read, inode, newest(read, inode)?.as_ref())? {
                    continue;
                }
                match below.last_mut() {
                    Some((last, later)) if (*last, later.start) == (inode, both.end) => {
                        later.start = both.start;
                    }
                    _ => below.push((inode, both)),
                }
            }
        }
        places = below;
    }
    Ok(places)
}

/// The snapshots in both ranges.
pub(super) fn overlap(one: &Range<u32>, other: &Range<u32>) -> Range<u32> {
    one.start.max(other.start)..one.end.min(other.end)
}

/// The inodes that a name has had, oldest first, each with its snapshots.
pub(super) fn earlier_entries(
    read: &impl Rows,
    parent: InodeId,
    name: &Name,
) -> Result<Vec<(InodeId, Range<u32>)>, Damage> {
    let mut found = Vec::new();
    let old = tree::entry_versions(parent, Some(name));
    versions(read, &old, |of, until, version| {
        let DirentRow { inode, .. } = row::decode(of, version.row)?;
        found.push((inode, version.since..until));
        Ok(ControlFlow::Continue(()))
    })?;
    let key = DirentRow::key((parent, name)).bytes();
    if let Some(value) = read.value(&key)? {
        let DirentRow { inode, .. } = row::decode(&key, value)?;
        found.push((inode, unstamped(value).0..u32::MAX));
    }
    Ok(found)
}

/// The last state in which an inode had a name, as far as the tables have one.
pub(super) fn newest(read: &impl Rows, inode: InodeId) -> Result<Option<InodeRow>, Damage> {
    let present = read.row::<InodeRow>(inode)?;
    if present.as_ref().is_some_and(|row| row.links > 0) {
        return Ok(present);
    }
    let (of, mut last) = (Key::Inode(inode).bytes(), None);
    let old = of.own_versions().prefix();
    read.visit(&old, Direction::Down, &mut |key, value| {
        last = Some(row::decode(&of, Version::decode(key, value)?.row)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(last.or(present))
}

/// Whether an inode with this `newest` state is a directory. An interrupted forget may have left none.
pub(super) fn is_directory(
    read: &impl Rows,
    inode: InodeId,
    newest: Option<&InodeRow>,
) -> Result<bool, Damage> {
    match newest {
        Some(row) => Ok(row.is_directory()),
        None => read.any(tree::entry_versions(inode, None)),
    }
}
