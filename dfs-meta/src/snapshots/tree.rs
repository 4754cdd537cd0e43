//! Reads the entries that a directory has lost.

use crate::{
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        row,
        rows::{DirentRow, InodeRow, Snapshot, SnapshotsRow, TrashRow},
        snapshot::{SnapshotView, versions},
        txn::Rows,
        version::{End, Version},
    },
    volumes::rows::is_dropped,
};
use dfs_proto::{
    change::Remover,
    id::InodeId,
    name::Name,
    time::{NANOS_PER_SECOND, Timestamp},
};
use std::{
    cmp::Ordering,
    ops::{Bound, ControlFlow},
};

/// The snapshot number that stands for the present.
pub(super) const NOW: u32 = u32::MAX;

/// Whether an eviction has taken entries from a state of a directory that lasted until `since` or longer.
pub(super) fn is_thinned_since(
    read: &impl Rows,
    directory: InodeId,
    since: Timestamp,
) -> Result<bool, Damage> {
    let (range, mut found) = (Key::Inode(directory).bytes().own_versions().prefix(), false);
    versions(read, &range, |of, _, version| {
        found |= version.ended.seconds >= since.seconds
            && row::decode::<InodeRow>(of, version.row)?.is_thinned();
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// An entry that a snapshot has, and that has ended since.
#[derive(Clone, Debug)]
pub(super) struct Removal {
    pub(super) inode: InodeId,
    /// The newest snapshot that has the entry.
    pub(super) snapshot: Snapshot,
    /// The first snapshot number after its end.
    pub(super) until: u32,
    pub(super) time: Timestamp,
    /// For a rename, the removal of the new name if no snapshot came between the two.
    pub(super) end: End,
    pub(super) was_renamed: bool,
    /// Whether the entry, or the name that a rename gave it, is known to have ended in this directory.
    pub(super) has_ended_here: bool,
}

impl Removal {
    /// The command that removed the entry, if it is known.
    pub(super) fn remover(&self) -> Option<&Remover> {
        match &self.end {
            End::Removed(remover) => remover.as_ref(),
            End::Unknown | End::Renamed | End::Replaced => None,
        }
    }

    /// A time that no other removal of the name has. The tables have only seconds, so the number of the next
    /// snapshot serves as the fraction.
    pub(super) fn instant(&self) -> Timestamp {
        let nanos = self.until % NANOS_PER_SECOND;
        Timestamp { nanos, ..self.time }
    }

    /// The inode in the newest snapshot that has the entry.
    pub(super) fn row(&self, read: &impl Rows) -> Result<Option<InodeRow>, Damage> {
        let snapshot = self.snapshot.number;
        linked(&SnapshotView { read, snapshot }, self.inode)
    }

    /// The snapshot that the removing process has claimed, or the last one before it began, but none before
    /// `oldest`. A command of many processes may span several snapshots, and files may be saved in between.
    pub(super) fn source(
        &self,
        read: &impl Rows,
        history: &SnapshotsRow,
        oldest: u32,
    ) -> Result<u32, Damage> {
        let Some(remover) = self.remover() else {
            return Ok(oldest);
        };
        let mut claims = read.row::<TrashRow>(())?.unwrap_or_default().claims;
        claims.retain(|claim| claim.is_of(remover));
        let earlier = || {
            history
                .snapshots
                .iter()
                .filter(|one| one.number <= self.snapshot.number)
        };
        let claimed =
            earlier().rfind(|one| claims.iter().any(|claim| claim.snapshot == one.number));
        let found = claimed.or_else(|| earlier().rfind(|one| one.time < remover.began));
        Ok(found.map_or(oldest, |one| one.number.max(oldest)))
    }

    /// Compares the mtime of the name's present file with that of the file that a rename has replaced.
    /// Saving makes it greater. `None` unless the file was replaced, and is still away.
    pub(super) fn replacement(
        &self,
        read: &impl Rows,
        (parent, name): (InodeId, &Name),
    ) -> Result<Option<Ordering>, Damage> {
        if self.end != End::Replaced {
            return Ok(None);
        }
        let both = present(read, parent, name)?.zip(self.row(read)?);
        let both = both.filter(|((_, row), old)| !old.is_directory() && !is_back(row, old));
        Ok(both.map(|((_, row), old)| row.mtime.cmp(&old.mtime)))
    }

    /// Whether the inode lost a name. A rename counts only if no snapshot has its result.
    pub(super) fn is_loss(&self, read: &impl Rows, history: &SnapshotsRow) -> Result<bool, Damage> {
        if let End::Removed(_) | End::Replaced = self.end {
            return Ok(true);
        }
        let mut numbers = history.snapshots.iter().map(|one| one.number);
        let snapshot = numbers.find(|number| *number >= self.until).unwrap_or(NOW);
        let Some(next) = linked(&SnapshotView { read, snapshot }, self.inode)? else {
            return Ok(true);
        };
        let has_fewer = |old: InodeRow| !old.is_directory() && next.links < old.links;
        Ok(self.end == End::Unknown && self.row(read)?.is_some_and(has_fewer))
    }
}

/// The name in the key of an entry.
pub(super) fn name_of(key: Key<'_>) -> Result<Name, Damage> {
    let Key::Dirent { name, .. } = key else {
        unreachable!("the range is of entries")
    };
    Name::new(name).map_err(|error| Damage::Contradiction(error.to_string()))
}

/// An inode, if it has a name in the snapshot, and that snapshot has not lost its volume (V8).
pub(super) fn linked(
    past: &SnapshotView<'_, impl Rows>,
    inode: InodeId,
) -> Result<Option<InodeRow>, Damage> {
    let row = past.row::<InodeRow>(inode)?.filter(|row| row.links > 0);
    let quota = row.as_ref().and_then(|row| row.quota);
    let is_dropped = past.snapshot != NOW && is_dropped(past.read, quota, past.snapshot)?;
    Ok(row.filter(|_| !is_dropped))
}

/// The inode that has a name now.
pub(super) fn present(
    read: &impl Rows,
    parent: InodeId,
    name: &Name,
) -> Result<Option<(InodeId, InodeRow)>, Damage> {
    let Some(DirentRow { inode, .. }) = read.row((parent, name))? else {
        return Ok(None);
    };
    Ok(read.row(inode)?.map(|row| (inode, row)))
}

/// Whether `row` is the inode `old` itself or its restored copy, which inherits the time of birth.
pub(super) fn is_back(row: &InodeRow, old: &InodeRow) -> bool {
    (row.kind, row.btime) == (old.kind, old.btime)
}

/// The ended entries of a name in the snapshots up to `last`, newest first.
pub(super) fn removals(
    read: &impl Rows,
    (history, last): (&SnapshotsRow, u32),
    parent: InodeId,
    name: &Name,
) -> Result<Vec<Removal>, Damage> {
    let mut found = Vec::new();
    versions(
        read,
        &entry_versions(parent, Some(name)),
        |of, until, version| {
            let numbers = version.since..until.min(last.saturating_add(1));
            if let Some(snapshot) = history.newest_in(numbers) {
                let inode = row::decode::<DirentRow>(of, version.row)?.inode;
                let was_renamed = version.end()? == End::Renamed;
                let key = Key::Version {
                    of: &Key::Inode(inode).bytes(),
                    until,
                }
                .bytes();
                let state = if was_renamed { read.value(&key)? } else { None };
                let state = state
                    .map(|value| Version::decode(&key, value))
                    .transpose()?;
                let last = state
                    .filter(|state| !state.cause.is_empty())
                    .unwrap_or(version);
                let (time, end) = (last.ended, last.end()?);
                found.push(Removal {
                    inode,
                    snapshot,
                    until,
                    time,
                    end,
                    was_renamed,
                    has_ended_here: !was_renamed || last.last_directory() == Some(parent),
                });
            }
            Ok(ControlFlow::Continue(()))
        },
    )?;
    found.reverse();
    Ok(found)
}

/// The newest loss of a name in the snapshots up to `last`.
pub(super) fn last_loss(
    read: &impl Rows,
    (history, last): (&SnapshotsRow, u32),
    parent: InodeId,
    name: &Name,
) -> Result<Option<Removal>, Damage> {
    for removal in removals(read, (history, last), parent, name)? {
        if removal.is_loss(read, history)? {
            return Ok(Some(removal));
        }
    }
    Ok(None)
}

/// The first name after `after` that has an ended entry.
pub(super) fn next_ended(
    read: &impl Rows,
    parent: InodeId,
    after: Option<&Name>,
) -> Result<Option<Name>, Damage> {
    let (mut range, mut found) = (entry_versions(parent, None), None);
    if let Some(name) = after.map(Name::as_bytes) {
        let (of, until) = (&*Key::Dirent { parent, name }.bytes(), u32::MAX);
        range.from = Bound::Excluded(Key::Version { of, until }.bytes());
    }
    versions(read, &range, |of, _, _| {
        found = Some(name_of(Key::parse(of)?)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// The range of the versions of one entry, or of all entries of a directory.
pub(super) fn entry_versions(parent: InodeId, name: Option<&Name>) -> KeyRange {
    match name.map(Name::as_bytes) {
        Some(name) => Key::Dirent { parent, name }.bytes().own_versions().prefix(),
        None => all::entries(parent).versions().prefix(),
    }
}
