//! Extends the loss of a database's lock to its journal.
//!
//! SQLite locks only the database. A process that has lost this lock still truncates or removes the
//! journal, which belongs to another client's transaction by then. LMDB's data file
//! depends on its lock file in the same way.

use super::Table;
use crate::outbox::{Places, Unlocked};
use crate::{cache::shared_memory::lmdb_data_of, file::File};
use dfs_proto::{id::InodeId, name::Name};
use std::{collections::BTreeSet, sync::Arc};

/// The endings that SQLite adds to the name of a database.
const SUFFIXES: [&[u8]; 2] = [b"-journal", b"-wal"];

impl Table {
    /// Ends the locks that another client has taken on these files. The next collection makes the
    /// handles fail that relied on them.
    pub(crate) async fn lose_locks(&self, places: &Places, files: Vec<InodeId>) -> Unlocked {
        let mut names = Vec::new();
        for file in files.iter().filter_map(|inode| self.get(*inode)) {
            file.lose_locks().await;
            if let Some(place) = places.0.get(&file.inode).filter(|_| file.has_lost_lock()) {
                names.extend(journals_of(&place.name).map(|name| (place.parent, name)));
            }
        }
        let mut inodes = BTreeSet::from_iter(files);
        for (inode, place) in &places.0 {
            if names.contains(&(place.parent, place.name.clone())) {
                inodes.insert(*inode);
                self.get(*inode).inspect(|file| file.locks.note_lost());
            }
        }
        Unlocked { inodes, names }
    }

    /// The effect of losing all locks of the files that `are_lost`.
    pub(crate) fn unlocked(&self, places: &Places, are_lost: impl Fn(&File) -> bool) -> Unlocked {
        let mut files = self.all();
        files.retain(|file| file.locks.are_relied_on() && are_lost(file));
        let mut inodes = BTreeSet::from_iter(files.iter().map(|file| file.inode));
        let locked = inodes.iter().filter_map(|inode| places.0.get(inode));
        let names = Vec::from_iter(
            locked.flat_map(|place| journals_of(&place.name).map(|name| (place.parent, name))),
        );
        for (inode, place) in &places.0 {
            if names.contains(&(place.parent, place.name.clone())) {
                inodes.insert(*inode);
            }
        }
        Unlocked { inodes, names }
    }

    /// The files that have handles, dirty data or locks.
    pub(crate) fn in_use(&self) -> BTreeSet<InodeId> {
        let files = self.all().into_iter();
        let used = files.filter(|file| !file.is_idle() || file.locks.are_relied_on());
        used.map(|file| file.inode).collect()
    }

    /// Makes the open journals of these files fail, and protects their names while the files are open.
    pub(crate) fn lose_journals(&self, places: &Places, unlocked: &[Arc<File>]) {
        let mut known = self.unlocked.lock();
        known.retain(|file| file.strong_count() > 0);
        known.extend(unlocked.iter().map(Arc::downgrade));
        drop(known);
        for database in unlocked.iter().filter_map(|file| places.0.get(&file.inode)) {
            let beside = places.0.iter().filter(|(_, place)| {
                place.parent == database.parent
                    && journals_of(&database.name).any(|name| name == place.name)
            });
            let journals = beside.filter_map(|(inode, _)| self.get(*inode));
            journals
                .filter(|file| file.is_between_sessions())
                .for_each(|file| file.lose());
        }
    }

    /// Whether a handle of `inode` has lost its lock and is still open, and no other one has a lock.
    pub(crate) fn has_lost_lock(&self, inode: InodeId) -> bool {
        let Some(current) = self.get(inode).filter(|file| file.locks.any()) else {
            let known = self.unlocked.lock();
            let mut open = known.iter().filter_map(|file| file.upgrade());
            return open.any(|file| file.inode == inode && !file.is_idle());
        };
        current.has_lost_lock()
    }
}

/// The names of the journals that the locks of a database, or of its WAL index, protect.
fn journals_of(locked: &Name) -> impl Iterator<Item = Name> {
    let (data, locked) = (lmdb_data_of(locked), locked.as_bytes());
    let database = locked.strip_suffix(b"-shm").unwrap_or(locked);
    let names = SUFFIXES.map(|suffix| Name::new(&[database, suffix].concat()[..]).ok());
    names.into_iter().flatten().chain(data)
}

/// The name of the database whose journal would have this name.
pub(crate) fn database_of(journal: &Name) -> Option<Name> {
    let mut stems = SUFFIXES.iter();
    Name::new(stems.find_map(|suffix| journal.as_bytes().strip_suffix(*suffix))?).ok()
}
