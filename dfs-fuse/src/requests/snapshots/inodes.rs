//! The inodes of the past that the kernel knows, each with the path by which the master finds it.
//!
//! Directories and open files are in the journal. Any other inode is looked up before each use.

use crate::top;
use bytes::Bytes;
use dfs_client::Journal;
use dfs_host::journal::{Recorded, Topic};
use dfs_proto::{attr::Attr, id::InodeId, name::Name};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

/// Set in the numbers of inodes below `.snapshot`, and of all handles of the past.
pub(super) const MARK: u64 = 1 << 63;

/// A directory as one snapshot has it, with all below.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub(super) struct Tree {
    /// The present directory.
    pub(super) base: InodeId,
    /// `None` for `.snapshot` itself.
    pub(super) snapshot: Option<u32>,
}

impl Tree {
    /// An inode's number below `.snapshot`. It differs from the present one's, or `cp` would refuse
    /// "the same file". It differs between trees, because the kernel allows a directory one parent.
    pub(super) fn number(self, inode: InodeId) -> u64 {
        let mix = |state: u64, word: u64| {
            // The finalizer of SplitMix64. Later builds must give the same numbers after a reload.
            let word = (state ^ word).wrapping_add(0x9e37_79b9_7f4a_7c15);
            let word = (word ^ word >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let word = (word ^ word >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
            word ^ word >> 31
        };
        let words = [
            self.base.0,
            self.snapshot.map_or(u64::MAX, u64::from),
            inode.0,
        ];
        words.into_iter().fold(0, mix) | MARK
    }
}

/// An inode's record in the journal. It is a format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Place {
    pub(super) number: u64,
    pub(super) tree: Tree,
    /// The number of the directory, and the name there. The top of a tree has none.
    pub(super) entry: Option<(u64, Name)>,
    /// The attributes, with the inode of the tables.
    pub(super) attr: Attr,
}

impl Topic for Place {
    const LETTER: u8 = b'n';
}

/// An inode of the past.
#[derive(Debug)]
pub(super) struct Inode {
    pub(super) place: Place,
    pub(super) parent: Option<Arc<Inode>>,
    /// The access ACL, which the kernel asks for at each permission check.
    pub(super) acl: OnceLock<Bytes>,
    record: OnceLock<Recorded>,
}

impl Inode {
    fn new(place: Place, parent: Option<Arc<Inode>>) -> Arc<Inode> {
        let (acl, record) = Default::default();
        Arc::new(Inode {
            place,
            parent,
            acl,
            record,
        })
    }

    /// The names from the top of its tree.
    pub(super) fn path(&self) -> Vec<Name> {
        let above = std::iter::successors(Some(self), |inode| inode.parent.as_deref());
        let mut names =
            Vec::from_iter(above.filter_map(|inode| Some(inode.place.entry.as_ref()?.1.clone())));
        names.reverse();
        names
    }

    /// Writes the inode and its directories into the journal, for as long as they exist.
    pub(super) fn record(&self, journal: &Journal) {
        let above = std::iter::successors(Some(self), |inode| inode.parent.as_deref());
        for inode in above.take_while(|inode| inode.record.get().is_none()) {
            inode.record.get_or_init(|| journal.write(&inode.place));
        }
    }
}

/// The inodes by number, each with the kernel's count of lookups.
#[derive(Debug, Default)]
pub(super) struct Inodes(Mutex<HashMap<u64, (Arc<Inode>, u64)>>);

impl Inodes {
    pub(super) fn get(&self, number: u64) -> Option<Arc<Inode>> {
        self.0.lock().get(&number).map(|(inode, _)| inode.clone())
    }

    /// Counts a lookup. A file with several names gets this one. `None` if another inode has the number.
    pub(super) fn add(&self, place: Place, parent: Option<&Arc<Inode>>) -> Option<Arc<Inode>> {
        let mut all = self.0.lock();
        let new = || Inode::new(place.clone(), parent.cloned());
        let (known, lookups) = all.entry(place.number).or_insert_with(|| (new(), 0));
        if (known.place.tree, known.place.attr.inode) != (place.tree, place.attr.inode) {
            return None;
        }
        if (&known.place.entry, &known.place.attr) != (&place.entry, &place.attr) {
            *known = new();
        }
        *lookups += 1;
        Some(known.clone())
    }

    pub(super) fn forget(&self, number: u64, lookups: u64) {
        let mut all = self.0.lock();
        if let Some((_, left)) = all.get_mut(&number).filter(|_| number != top::get().0) {
            *left = left.saturating_sub(lookups);
            if *left == 0 {
                all.remove(&number);
            }
        }
    }

    /// Takes the inodes of a predecessor. Each counts once, because the kernel forgets all lookups together.
    pub(super) fn inherit(&self, mut places: Vec<Place>, journal: &Journal) {
        while let before @ 1.. = places.len() {
            places.retain(|place| {
                let parent = place.entry.as_ref().map(|(parent, _)| self.get(*parent));
                let is_ready = !matches!(parent, Some(None));
                if is_ready && self.get(place.number).is_none() {
                    self.add(place.clone(), parent.flatten().as_ref())
                        .inspect(|inode| inode.record(journal));
                }
                !is_ready
            });
            if places.len() == before {
                break;
            }
        }
    }
}
