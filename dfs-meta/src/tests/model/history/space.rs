//! Evicts files from the snapshots of the model, and excludes directories from them.

use super::Historian;
use crate::{
    command::{Act, SnapshotChange},
    snapshots::space::{SpaceChange, Survey, has_versions},
    tables::{
        key::{Key, all},
        rows::InodeRow,
        txn::Rows,
    },
    tests::model::driver::Driver,
};
use dfs_proto::id::InodeId;

fn pick<T: Copy>(driver: &mut Driver, all: &[T]) -> Option<T> {
    let last = u32::try_from(all.len().saturating_sub(1)).expect("few");
    all.get(driver.up_to(last) as usize).copied()
}

impl Historian {
    fn inodes(&self, is_wanted: fn(&InodeRow) -> bool) -> Vec<InodeId> {
        let wanted =
            |key: Key<'_>, row: InodeRow| key.versioned_inode().filter(|_| is_wanted(&row));
        let reader = self.pair.reader();
        let all = reader
            .view_tables()
            .page(all::inodes().prefix(), usize::MAX, wanted);
        all.expect("reads").into_iter().flatten().collect()
    }

    fn survey(&self, limit: usize) -> Survey {
        let (mut survey, reader) = (Survey::new(100, None), self.pair.reader());
        while !survey.step(&reader.view_tables(), limit).expect("reads") {}
        survey
    }

    pub(super) fn evict(&mut self, driver: &mut Driver) {
        let largest = self.survey(usize::MAX).all.largest();
        assert_eq!(self.survey(1).all.largest(), largest);
        let Some(file) = pick(driver, &largest).map(|held| held.file) else {
            return;
        };
        while has_versions(&self.pair.reader().view_tables(), file).expect("reads") {
            self.change(SnapshotChange::Space(SpaceChange::Evict(vec![file])));
        }
        let left = self.survey(usize::MAX).all.largest();
        assert!(
            left.iter().all(|held| held.file != file),
            "{file} in {left:?}"
        );
        self.evicted.insert(file);
        self.pair.note("Eviction", None);
    }

    pub(super) fn exclude(&mut self, driver: &mut Driver) {
        let directory = pick(driver, &self.inodes(InodeRow::is_directory)).expect("the root");
        let change = SpaceChange::Exclude(directory, driver.one_in(2));
        self.act(Act::Snapshots(SnapshotChange::Space(change)));
        self.act(Act::Count { entries_max: 1000 });
    }

    /// Allows the snapshots to lose the files that are excluded now.
    pub(super) fn note_excluded(&mut self) {
        for file in self.inodes(InodeRow::is_excluded) {
            self.evicted.insert(file);
            self.pair.note("Exclusion", None);
        }
    }
}
