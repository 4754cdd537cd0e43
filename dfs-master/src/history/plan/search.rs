//! Finds the candidates of an undo: removed names below a path, or all names in one snapshot.

use crate::{
    history::tree::{self, Entry, Prefer, Removal},
    tables::{
        damage::Damage,
        past::Past,
        rows::{DirentRow, HistoryRow, InodeRow, Snapshot},
        txn::Rows,
    },
};
use dfs_proto::{
    id::InodeId,
    name::Name,
    service::{UNDO_NAMES_MAX, UndoRefusal, UndoRequest, UndoScope},
    time::Timestamp,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
};

/// Why there is no plan.
#[derive(Debug, thiserror::Error)]
pub enum Unplanned {
    /// The request cannot be met.
    #[error("{0:?}")]
    Refused(UndoRefusal),
    /// The tables cannot be read.
    #[error(transparent)]
    Damage(#[from] Damage),
}

/// A name that may return.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) parent: InodeId,
    pub(super) name: Name,
    pub(super) row: DirentRow,
    pub(super) is_directory: bool,
    /// The newest snapshot that has the name.
    pub(super) snapshot: Snapshot,
    /// The time of the removal.
    pub(super) time: Timestamp,
    /// The names of the inode in that snapshot, and at present.
    pub(super) links: (u32, u32),
    pub(super) is_in_use: bool,
}

/// A directory that still exists.
#[derive(Debug)]
pub(super) struct Present {
    /// Its parent and name, except for the subject's directory.
    pub(super) place: Option<(InodeId, Name)>,
    /// The first snapshot that has all of its present entries.
    pub(super) since: u32,
}

/// The search below one subject.
pub(super) struct Search<'a, R> {
    /// The snapshot that stands for the present.
    pub(super) base: Past<'a, R>,
    pub(super) history: &'a HistoryRow,
    pub(super) request: &'a UndoRequest,
    pub(super) candidates: Vec<Candidate>,
    pub(super) present: BTreeMap<InodeId, Present>,
    /// The removed names and present directories that the user may not search.
    pub(super) foreign: u64,
}

fn names_of(row: &InodeRow) -> u32 {
    if row.is_directory() { 1 } else { row.links }
}

impl<'a, R: Rows> Search<'a, R> {
    pub(super) fn at(&self, snapshot: u32) -> Past<'a, R> {
        Past {
            read: self.base.read,
            snapshot,
        }
    }

    fn owns(&self, row: &InodeRow) -> bool {
        self.request.user.is_none_or(|user| user == row.uid)
    }

    fn add(&mut self, candidate: Candidate) -> Result<(), Unplanned> {
        self.candidates.push(candidate);
        match self.candidates.len() + self.present.len() > UNDO_NAMES_MAX {
            true => Err(Unplanned::Refused(UndoRefusal::TooLarge)),
            false => Ok(()),
        }
    }

    /// Finds the removed names, in present and removed directories.
    ///
    /// A removed directory is searched only up to the newest snapshot that has it below the subject.
    /// Afterwards it may have been moved to a private place.
    pub(super) fn removed(&mut self) -> Result<(), Unplanned> {
        let subject = &self.request.subject;
        let mut queue = BinaryHeap::from([(self.base.snapshot, subject.directory, None)]);
        let (mut seen, mut is_foreign) = (BTreeSet::new(), false);
        while let Some((last, directory, place)) = queue.pop() {
            if !seen.insert(directory) {
                continue;
            }
            let only = subject
                .name
                .as_ref()
                .filter(|_| directory == subject.directory);
            let row = tree::linked(&self.base, directory)?;
            let mut entries = Vec::new();
            if let Some(row) = &row {
                entries = tree::entries(&self.base, directory)?;
                let newest = entries.iter().map(|entry| entry.since).max();
                let since = newest.unwrap_or(0);
                self.present.insert(directory, Present { place, since });
                for entry in entries.iter().filter(|_| only.is_none() && row.links > 2) {
                    let below = tree::linked(&self.base, entry.row.inode)?;
                    match below.filter(InodeRow::is_directory) {
                        Some(below) if self.owns(&below) => {
                            queue.push((
                                last,
                                entry.row.inode,
                                Some((directory, entry.name.clone())),
                            ));
                        }
                        Some(_) => self.foreign += 1,
                        None => {}
                    }
                }
            }
            let prefer = match (only, self.request.scope) {
                (Some(_), UndoScope::Latest) => Prefer::Content,
                _ => Prefer::Latest,
            };
            let range = tree::entry_versions(directory, only);
            for removal in
                tree::removals(&self.base, (self.history, last), &range, usize::MAX, prefer)?.0
            {
                let inode = removal.row.inode;
                // `dfs forget` may have deleted the inode.
                let Some(old) = tree::linked(&self.at(removal.snapshot.number), inode)? else {
                    continue;
                };
                if row
                    .as_ref()
                    .is_some_and(|row| !self.owns(row) && !self.owns(&old))
                {
                    (is_foreign, self.foreign) = (true, self.foreign + 1);
                    continue;
                }
                let found = self.candidate(directory, removal, &old, &entries)?;
                if found.is_directory && found.links.1 == 0 {
                    queue.push((found.snapshot.number, inode, None));
                }
                self.add(found)?;
            }
        }
        self.drop_moved();
        match is_foreign && self.candidates.is_empty() {
            true => Err(Unplanned::Refused(UndoRefusal::NotOwner)),
            false => Ok(()),
        }
    }

    fn candidate(
        &self,
        parent: InodeId,
        removal: Removal,
        old: &InodeRow,
        entries: &[Entry],
    ) -> Result<Candidate, Damage> {
        let Removal {
            name,
            row,
            snapshot,
            time,
        } = removal;
        let renamed = self.request.new_name.as_ref();
        let name = renamed
            .filter(|_| parent == self.request.subject.directory)
            .cloned()
            .unwrap_or(name);
        let present = tree::linked(&self.base, row.inode)?;
        Ok(Candidate {
            parent,
            is_in_use: entries
                .binary_search_by(|entry| entry.name.cmp(&name))
                .is_ok(),
            name,
            row,
            is_directory: old.is_directory(),
            snapshot,
            time,
            links: (names_of(old), present.as_ref().map_or(0, names_of)),
        })
    }

    /// Drops the names that were renamed. From the newest on, a name counts as lost only while its
    /// inode has fewer names than it had then.
    fn drop_moved(&mut self) {
        self.candidates
            .sort_by_key(|one| Reverse((one.snapshot.number, one.time)));
        let mut names: BTreeMap<InodeId, u32> = BTreeMap::new();
        self.candidates.retain(|one| {
            let has = names.entry(one.row.inode).or_insert(one.links.1);
            let is_lost = *has < one.links.0;
            *has += u32::from(is_lost);
            is_lost
        });
    }

    /// Finds the subject and all names below it, in the last snapshot at or before `time`.
    pub(super) fn copied(&mut self, time: Timestamp) -> Result<(), Unplanned> {
        let (subject, refused) = (&self.request.subject, Unplanned::Refused);
        let mut snapshots = self
            .history
            .snapshots
            .iter()
            .filter(|one| one.number <= self.base.snapshot);
        let oldest = self.history.snapshots.first().map_or(time, |one| one.time);
        let snapshot = snapshots.rfind(|one| one.time <= time);
        let snapshot = *snapshot.ok_or(refused(UndoRefusal::NoSnapshot(oldest)))?;
        let (past, absent) = (self.at(snapshot.number), || {
            refused(UndoRefusal::NotInSnapshot(snapshot.time))
        });
        let name = subject.name.as_ref().ok_or_else(absent)?;
        let row = past
            .row::<DirentRow>((subject.directory, name))?
            .ok_or_else(absent)?;
        let old = tree::linked(&past, row.inode)?.ok_or_else(absent)?;
        let above = tree::linked(&self.base, subject.directory)?.ok_or_else(absent)?;
        if !self.owns(&above) && !self.owns(&old) {
            return Err(refused(UndoRefusal::NotOwner));
        }
        let name = self.request.new_name.as_ref().unwrap_or(name);
        if self
            .base
            .row::<DirentRow>((subject.directory, name))?
            .is_some()
        {
            return Err(refused(UndoRefusal::NameInUse));
        }
        let mut queue = vec![(subject.directory, name.clone(), row)];
        while let Some((parent, name, row)) = queue.pop() {
            let Some(old) = tree::linked(&past, row.inode)? else {
                continue;
            };
            let (is_directory, links, is_in_use) = (old.is_directory(), (names_of(&old), 0), false);
            if is_directory {
                let entries = tree::entries(&past, row.inode)?.into_iter();
                queue.extend(entries.map(|entry| (row.inode, entry.name, entry.row)));
            }
            self.add(Candidate {
                parent,
                name,
                row,
                is_directory,
                snapshot,
                time,
                links,
                is_in_use,
            })?;
        }
        Ok(())
    }
}
