//! Lists the entries that a directory has in a snapshot, and those that it has lost.

use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    past::{Past, versions},
    row,
    rows::{DirentRow, HistoryRow, InodeRow, Snapshot},
    txn::{Read, Rows},
};
use dfs_proto::{id::InodeId, name::Name, time::Timestamp};
use std::ops::ControlFlow;

/// A directory entry in a snapshot.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) name: Name,
    pub(super) row: DirentRow,
    /// The first snapshot that has the entry.
    pub(super) since: u32,
}

/// The last entry that a name had before it was removed or replaced.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    pub(super) name: Name,
    pub(super) row: DirentRow,
    /// The newest snapshot that has the entry.
    pub(super) snapshot: Snapshot,
    pub(super) time: Timestamp,
}

fn name_of(key: Key<'_>) -> Result<Name, Damage> {
    let Key::Dirent { name, .. } = key else {
        unreachable!("the range is of entries")
    };
    Name::new(name).map_err(|error| Damage::Contradiction(error.to_string()))
}

/// The entries of a directory, by name.
pub(super) fn entries(
    past: &Past<'_, impl Read>,
    directory: InodeId,
) -> Result<Vec<Entry>, Damage> {
    let rows = past.all::<DirentRow>(all::entries(directory))?.into_iter();
    let entry = |one: crate::tables::past::PastRow<DirentRow>| {
        let name = name_of(one.key())?;
        Ok(Entry {
            name,
            row: one.row,
            since: one.since,
        })
    };
    rows.map(entry).collect()
}

/// An inode, if it has a name in the snapshot.
pub(super) fn linked(
    past: &Past<'_, impl Read>,
    inode: InodeId,
) -> Result<Option<InodeRow>, Damage> {
    Ok(past.row::<InodeRow>(inode)?.filter(|row| row.links > 0))
}

/// Whether the inode of a removed name has all its names in `present`.
pub(super) fn is_moved(
    present: &Past<'_, impl Read>,
    inode: InodeId,
    old: &InodeRow,
) -> Result<bool, Damage> {
    Ok(linked(present, inode)?.is_some_and(|row| row.is_directory() || row.links >= old.links))
}

/// The choice between a directory that was always empty and an earlier removal of its name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prefer {
    /// The empty directory, because a tree must return as it was.
    Latest,
    /// The earlier removal. Used for a named path, where an empty directory would hide the lost files.
    Content,
}

/// Whether a removal lost anything. A rename does not.
fn is_loss(
    present: &Past<'_, impl Rows>,
    removal: &Removal,
    prefer: Prefer,
) -> Result<bool, Damage> {
    let (read, snapshot, inode) = (present.read, removal.snapshot.number, removal.row.inode);
    let Some(old) = linked(&Past { read, snapshot }, inode)? else {
        return Ok(false);
    };
    let is_empty = prefer == Prefer::Content
        && old.is_directory()
        && !read.any(entry_versions(inode, None))?;
    Ok(!is_empty && !is_moved(present, inode, &old)?)
}

/// The last loss of each name before `present`, among the versions of entries in `range`. Ignores the
/// snapshots after `last`. Visits about `limit` names. Also returns the name after which more may follow.
pub(super) fn removals(
    present: &Past<'_, impl Rows>,
    (history, last): (&HistoryRow, u32),
    range: &KeyRange,
    limit: usize,
    prefer: Prefer,
) -> Result<(Vec<Removal>, Option<Name>), Damage> {
    let mut found: Vec<Removal> = Vec::new();
    let (mut visited, mut names, mut has_more) = (None, 0, false);
    versions(present.read, range, |of, until, version| {
        let name = name_of(Key::parse(of)?)?;
        if visited.as_ref() != Some(&name) {
            has_more = names == limit;
            if has_more {
                return Ok(ControlFlow::Break(()));
            }
            (visited, names) = (Some(name.clone()), names + 1);
        }
        if let Some(snapshot) = history
            .newest_in(version.since..until.min(last.saturating_add(1)))
            .filter(|_| until <= present.snapshot)
        {
            let (row, time) = (row::decode(of, version.row)?, version.ended);
            let removal = Removal {
                name,
                row,
                snapshot,
                time,
            };
            match found.last_mut().filter(|older| older.name == removal.name) {
                Some(older)
                    if is_loss(present, &removal, prefer)? || !is_loss(present, older, prefer)? =>
                {
                    *older = removal
                }
                Some(_) => {}
                None => found.push(removal),
            }
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((found, visited.filter(|_| has_more)))
}

/// The range of the versions of one entry, or of all entries of a directory.
pub(super) fn entry_versions(parent: InodeId, name: Option<&Name>) -> KeyRange {
    match name.map(Name::as_bytes) {
        Some(name) => Key::Dirent { parent, name }.bytes().own_versions().prefix(),
        None => all::entries(parent).versions().prefix(),
    }
}
