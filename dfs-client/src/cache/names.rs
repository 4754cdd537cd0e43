//! A bounded cache of directory entries, which also finds the names of one directory. Pure.
//!
//! The cache holder may still have evicted names. A recall of their directory must include them.

use dfs_proto::{id::InodeId, name::Name};
use lru::LruCache;
use std::{
    collections::{HashMap, HashSet},
    num::NonZeroUsize,
    ops::Deref,
};

/// A directory and a name in it.
pub(super) type Place = (InodeId, Name);

/// The entries. Reads without an effect go to the inner cache.
#[derive(Debug)]
pub(super) struct Names<T> {
    all: LruCache<Place, T>,
    by_directory: HashMap<InodeId, HashSet<Name>>,
}

impl<T> Deref for Names<T> {
    type Target = LruCache<Place, T>;

    fn deref(&self) -> &Self::Target {
        &self.all
    }
}

impl<T> Names<T> {
    pub(super) fn new(capacity: NonZeroUsize) -> Names<T> {
        Names {
            all: LruCache::new(capacity),
            by_directory: HashMap::new(),
        }
    }

    /// Returns an entry, and counts that as its use.
    pub(super) fn get(&mut self, place: &Place) -> Option<&T> {
        self.all.get(place)
    }

    pub(super) fn peek_mut(&mut self, place: &Place) -> Option<&mut T> {
        self.all.peek_mut(place)
    }

    /// Adds or replaces an entry. Returns the one that has made room for it.
    pub(super) fn put(&mut self, place: Place, value: T) -> Option<Place> {
        if let Some(known) = self.all.get_mut(&place) {
            *known = value;
            return None;
        }
        let names = self.by_directory.entry(place.0).or_default();
        names.insert(place.1.clone());
        let (evicted, _) = self.all.push(place, value)?;
        self.remove(&evicted);
        Some(evicted)
    }

    pub(super) fn remove(&mut self, place @ (directory, name): &Place) {
        self.all.pop(place);
        if let Some(names) = self.by_directory.get_mut(directory) {
            names.remove(name);
            if names.is_empty() {
                self.by_directory.remove(directory);
            } else if names.len() * 8 < names.capacity() {
                names.shrink_to_fit();
            }
        }
    }

    pub(super) fn clear(&mut self) {
        self.all.clear();
        self.by_directory = HashMap::new();
    }

    /// The cached names of a directory.
    pub(super) fn of(&self, directory: InodeId) -> impl Iterator<Item = &Name> {
        self.by_directory.get(&directory).into_iter().flatten()
    }
}

/// The names in one round of invalidations.
const NAMES_MAX: usize = 512;

/// Names by directory. A directory may appear several times.
type Groups = Vec<(InodeId, Vec<Name>)>;

/// The evicted names that await their invalidation.
#[derive(Debug, Default)]
pub(super) struct Evicted {
    groups: Groups,
    count: usize,
}

impl Evicted {
    /// Adds a name. Returns the names to invalidate now.
    pub(super) fn add(&mut self, parent: InodeId, name: Name) -> Groups {
        match self.groups.last_mut() {
            Some((last, names)) if *last == parent => names.push(name),
            _ => self.groups.push((parent, vec![name])),
        }
        self.count += 1;
        match self.count < NAMES_MAX {
            true => Vec::new(),
            false => std::mem::take(self).groups,
        }
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (InodeId, &Name)> {
        let groups = self.groups.iter();
        groups.flat_map(|(parent, names)| names.iter().map(|name| (*parent, name)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_directory_lists_exactly_its_cached_names() {
        let mut names = Names::new(NonZeroUsize::new(20).unwrap());
        for step in 0..2000_u64 {
            let name = Name::new((step * step % 31).to_string().as_bytes()).unwrap();
            let place = (InodeId(step * 7 % 3), name);
            match step % 5 {
                0 => names.remove(&place),
                _ => drop(names.put(place, step)),
            }
            let listed = (0..3).map(InodeId).flat_map(|directory| {
                (names.of(directory)).map(move |name| (directory, name.clone()))
            });
            let cached = names.iter().map(|(place, _)| place.clone());
            assert_eq!(HashSet::<Place>::from_iter(listed), cached.collect());
        }
    }

    #[test]
    fn a_name_is_listed_until_it_is_handed_over() {
        let (mut evicted, mut handed) = (Evicted::default(), 0);
        for added in 1..=3 * NAMES_MAX {
            let name = Name::new(added.to_string().as_bytes()).unwrap();
            let due = evicted.add(InodeId(added as u64 / 100), name);
            handed += due.iter().map(|(_, names)| names.len()).sum::<usize>();
            assert_eq!(handed + evicted.iter().count(), added);
        }
        assert_eq!(handed, 3 * NAMES_MAX);
    }
}
