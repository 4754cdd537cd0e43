//! Collects evicted names, so that the cache holder invalidates many with one wake-up. Pure.
//!
//! The cache holder may still have these names. A recall of their directory must include them.

use dfs_proto::{id::InodeId, name::Name};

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
