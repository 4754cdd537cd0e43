//! Negative lookup cache for directories that only this client has modified.
//!
//! The kernel looks a name up before creating it. The client can reply locally if it created or
//! listed the directory and made every change since. Each reply to a change carries the directory's data
//! version, which counts changes. If those versions have no gap, no other client made a change.
//! Callers use the cache only while the directory's attributes are leased, so that the version is
//! current.
//!
//! Existing names are stored as hashes and never removed. A matching name goes to the master; any
//! other name is absent. A large directory moves its hashes into a Bloom filter of fixed size.

use crate::link::Lease;
use dfs_proto::{attr::Attr, id::InodeId, name::Name};
use fastbloom::BloomFilter;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeSet, HashSet},
    hash::{BuildHasher, RandomState},
    num::NonZeroUsize,
    sync::Arc,
};

/// Maximum tracked directories. Git alone spreads a repository's objects over 256.
const DIRECTORIES_MAX: NonZeroUsize = NonZeroUsize::new(4096).expect("not zero");

/// Maximum names in a directory's exact set.
const NAMES_MAX: usize = 65_536;

/// The filter takes as much memory as a full set. With a million names, 2 % of new names match.
const FILTER_BITS: usize = 8 << 20;
const FILTER_HASHES: u32 = 4;

/// Maximum names overall; beyond it, the least recently used directory is evicted.
const ALL_NAMES_MAX: usize = 4 * NAMES_MAX;

/// Maximum out-of-order replies before a directory is dropped.
const EARLY_MAX: usize = 128;

/// The hashes of the names that a directory may hold.
#[derive(Debug)]
enum Names {
    Exact(HashSet<u64>),
    Filter(Box<BloomFilter>),
}

impl Default for Names {
    fn default() -> Names {
        Names::Exact(HashSet::new())
    }
}

impl Names {
    fn may_contain(&self, hash: u64) -> bool {
        match self {
            Names::Exact(hashes) => hashes.contains(&hash),
            Names::Filter(filter) => filter.contains_hash(hash),
        }
    }

    fn insert(&mut self, hash: u64) {
        match self {
            Names::Exact(hashes) if hashes.len() < NAMES_MAX => _ = hashes.insert(hash),
            Names::Exact(hashes) => {
                let mut filter = BloomFilter::with_num_bits(FILTER_BITS).hashes(FILTER_HASHES);
                for hash in hashes.drain().chain([hash]) {
                    filter.insert_hash(hash);
                }
                *self = Names::Filter(Box::new(filter));
            }
            Names::Filter(filter) => _ = filter.insert_hash(hash),
        }
    }

    /// The share of [`ALL_NAMES_MAX`]. It never shrinks.
    fn weight(&self) -> usize {
        match self {
            Names::Exact(hashes) => hashes.len(),
            Names::Filter(_) => NAMES_MAX,
        }
    }
}

#[derive(Debug, Default)]
struct Directory {
    names: Names,
    /// This client made every change up to this version.
    version: u64,
    /// Later versions that this client also made.
    early: BTreeSet<u64>,
}

#[derive(Debug)]
struct State {
    directories: LruCache<InodeId, Directory>,
    names: usize,
    /// See [`Lease::abandoned`].
    abandoned: u64,
}

/// The directories for which all names are known.
#[derive(Debug)]
pub(crate) struct NegativeCache {
    lease: Arc<Lease>,
    hasher: RandomState,
    state: Mutex<State>,
}

impl NegativeCache {
    pub(crate) fn new(lease: Arc<Lease>) -> NegativeCache {
        NegativeCache {
            lease,
            hasher: RandomState::new(),
            state: Mutex::new(State {
                directories: LruCache::new(DIRECTORIES_MAX),
                names: 0,
                abandoned: 0,
            }),
        }
    }

    /// Locks the state, and drops it if a session has ended with the changes that it predicts.
    fn lock(&self) -> MutexGuard<'_, State> {
        let (mut state, abandoned) = (self.state.lock(), self.lease.abandoned());
        if std::mem::replace(&mut state.abandoned, abandoned) != abandoned {
            state.directories.clear();
            state.names = 0;
        }
        state
    }

    /// Whether `name` is known to be absent from this version of `directory`.
    pub(crate) fn is_absent(&self, directory: &Attr, name: &Name) -> bool {
        let hash = self.hasher.hash_one(name);
        let mut state = self.lock();
        let Some(known) = state.directories.get(&directory.inode) else {
            return false;
        };
        let whole = known.early.is_empty() && known.version == directory.data_version;
        whole && !known.names.may_contain(hash)
    }

    /// Starts tracking a directory, of which this version has exactly these names.
    pub(crate) fn listed<'a>(&self, directory: &Attr, names: impl IntoIterator<Item = &'a Name>) {
        let mut fresh = Directory {
            version: directory.data_version,
            ..Directory::default()
        };
        for name in names {
            fresh.names.insert(self.hasher.hash_one(name));
        }
        let mut state = self.lock();
        state.names += fresh.names.weight();
        let gone = state.directories.push(directory.inode, fresh);
        state.names -= gone.map_or(0, |(_, d)| d.names.weight());
        state.evict();
    }

    /// Starts tracking an empty directory that this client created.
    pub(crate) fn made(&self, directory: &Attr) {
        self.listed(directory, []);
    }

    /// Whether a listing of the directory would end the lookups of absent names.
    pub(crate) fn can_learn(&self, directory: &Attr) -> bool {
        let state = self.lock();
        let known = state.directories.peek(&directory.inode);
        known.is_none_or(|known| known.version != directory.data_version)
            && directory.size <= ALL_NAMES_MAX as u64
    }

    /// Records a local change. `directory` holds the new attributes, and `name` the added entry, if
    /// any.
    pub(crate) fn changed(&self, directory: &Attr, name: Option<&Name>) {
        let hash = name.map(|name| self.hasher.hash_one(name));
        let mut state = self.lock();
        let Some(known) = state.directories.peek_mut(&directory.inode) else {
            return;
        };
        known.early.insert(directory.data_version);
        while known.early.remove(&(known.version + 1)) {
            known.version += 1;
        }
        let before = known.names.weight();
        if let Some(hash) = hash {
            known.names.insert(hash);
        }
        let has_gap = known.early.len() > EARLY_MAX;
        state.names += known.names.weight() - before;
        if has_gap {
            state.forget(directory.inode);
        }
        state.evict();
    }

    /// Stops tracking a directory that may have changed unnoticed.
    pub(crate) fn doubt(&self, directory: InodeId) {
        self.lock().forget(directory);
    }

    /// Invalidates everything.
    pub(crate) fn doubt_all(&self) {
        let mut state = self.lock();
        state.directories.clear();
        state.names = 0;
    }
}

impl State {
    fn evict(&mut self) {
        while self.names > ALL_NAMES_MAX {
            let gone = self.directories.pop_lru();
            self.names -= gone.map_or(0, |(_, d)| d.names.weight());
        }
    }

    fn forget(&mut self, directory: InodeId) {
        let gone = self.directories.pop(&directory);
        self.names -= gone.map_or(0, |d| d.names.weight());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::attrs::tests::attr;
    use proptest::prelude::*;

    fn name(number: impl std::fmt::Display) -> Name {
        Name::new(format!("n{number}").as_bytes()).expect("a name")
    }

    fn known() -> NegativeCache {
        let known = NegativeCache::new(Arc::default());
        known.made(&attr(1, 0));
        known
    }

    #[test]
    fn all_names_but_the_created_ones_are_absent() {
        let known = known();
        let now = attr(2, 1);
        known.changed(&now, Some(&name(1)));
        assert!(!known.is_absent(&now, &name(1)));
        assert!(known.is_absent(&now, &name(2)));
        known.doubt(now.inode);
        assert!(!known.is_absent(&now, &name(2)));
    }

    #[test]
    fn the_directories_of_a_git_repository_fit() {
        let known = known();
        for number in 0..256 {
            known.made(&Attr {
                inode: InodeId(1000 + number),
                ..attr(1, 0)
            });
        }
        assert!(known.is_absent(&attr(1, 0), &name(1)));
    }

    #[test]
    fn a_huge_directory_stays_known_in_bounded_memory() {
        let (known, count) = (known(), ALL_NAMES_MAX as u64 + 1);
        for number in 1..=count {
            known.changed(&attr(1 + number, number), Some(&name(number)));
        }
        let now = attr(1 + count, count);
        let is_absent = |number: &u64| known.is_absent(&now, &name(number));
        assert_eq!((1..=count).find(is_absent), None);
        assert!((count + 1..=count + 1000).filter(is_absent).count() > 980);
        assert_eq!(known.lock().names, NAMES_MAX);
    }

    #[test]
    fn a_remote_change_invalidates_the_directory() {
        let known = known();
        known.changed(&attr(2, 1), Some(&name(1)));
        assert!(!known.is_absent(&attr(3, 2), &name(2)));
        known.changed(&attr(4, 3), Some(&name(3)));
        assert!(!known.is_absent(&attr(4, 3), &name(2)));
    }

    proptest! {
        /// Replies to local changes arrive in any order. Afterwards, absence is known exactly if no
        /// other client made a change.
        #[test]
        fn answers_may_come_in_any_order(
            order in Just((0..40_u8).collect::<Vec<_>>()).prop_shuffle(),
            foreign in proptest::option::of(0..40_u8),
        ) {
            let known = known();
            for number in order {
                if Some(number) != foreign {
                    let now = attr(2 + u64::from(number), 1);
                    known.changed(&now, Some(&name(number)));
                }
            }
            let now = attr(41, 40);
            prop_assert_eq!(known.is_absent(&now, &name(41)), foreign.is_none());
            prop_assert!(!known.is_absent(&now, &name(7)));
        }
    }
}
