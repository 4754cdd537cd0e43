//! Finds the busiest directories between two activity reports, in bounded memory.

use crate::invalidation::References;
use dfs_proto::{
    activity::{DIRECTORIES_MAX, Work},
    id::InodeId,
};
use parking_lot::Mutex;
use std::{cmp::Reverse, collections::BTreeMap, mem, sync::Arc};

/// At this many entries, the less busy half is evicted.
const COUNTED_MAX: usize = 512;

/// Work by directory.
#[derive(Debug, Default)]
pub(crate) struct Directories {
    /// Knows the directory of each file. The adapter maintains it.
    pub(crate) references: Arc<References>,
    counted: Mutex<BTreeMap<InodeId, Work>>,
}

impl Directories {
    /// Updates the work of a directory, or of the directory of a file.
    pub(super) fn count(&self, inode: InodeId, update: impl FnOnce(&mut Work)) {
        let directory = self.references.directory_of(inode).unwrap_or(inode);
        let mut counted = self.counted.lock();
        make_room(&mut counted, |work| *work);
        update(counted.entry(directory).or_default());
    }

    /// Returns the busiest directories, and begins a new count.
    pub(crate) fn take(&self) -> Vec<(InodeId, Work)> {
        let counted = mem::take(&mut *self.counted.lock());
        busiest(counted, DIRECTORIES_MAX, |work| *work)
    }
}

/// Evicts the less busy half of a full map.
pub(super) fn make_room<K: Ord, V>(counted: &mut BTreeMap<K, V>, work: fn(&V) -> Work) {
    if counted.len() >= COUNTED_MAX {
        *counted = BTreeMap::from_iter(busiest(mem::take(counted), COUNTED_MAX / 2, work));
    }
}

pub(super) fn busiest<K, V>(
    counted: BTreeMap<K, V>,
    most: usize,
    work: fn(&V) -> Work,
) -> Vec<(K, V)> {
    let mut all = Vec::from_iter(counted);
    all.sort_by_key(|(_, one)| Reverse(work(one).weight()));
    all.truncate(most);
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_directory_stands_out_during_a_walk_of_a_large_tree() {
        let (directories, busy) = (Directories::default(), InodeId(u64::MAX));
        for walked in 0..10_000 {
            directories.count(InodeId(walked), |work| work.operations += 3);
            directories.count(busy, |work| work.operations += 1);
            assert!(directories.counted.lock().len() <= COUNTED_MAX);
        }
        let found = directories.take();
        assert_eq!((found[0].0, found[0].1.operations), (busy, 10_000));
        assert_eq!(found.len(), DIRECTORIES_MAX);
        assert_eq!(directories.take(), []);
    }
}
