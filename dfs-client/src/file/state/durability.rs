//! Tracks what an fsync owes: the committed data that it must sync, and the errors that each handle reports
//! once. Pure.

use crate::{
    error::Error,
    record::{Fact, FileJournal},
};
use dfs_host::journal::Recorded;
use dfs_proto::id::{BlockId, InodeId};
use std::collections::BTreeMap;

/// Number of unsynced blocks per file above which the sealed ones are pruned.
const UNSYNCED_KEPT: usize = 16;

/// The sync progress of local and foreign data. Foreign data was committed by other clients, or by
/// this one before the open.
#[derive(Debug, Default)]
pub(crate) struct Durability {
    /// The number of writes synced on all replicas.
    durable: u64,
    unsynced: BTreeMap<BlockId, u32>,
    fetched_at: u64,
    foreign_synced: bool,
    /// The log index of this client's last change other than a commit, such as a truncation.
    pub(crate) changed_at: u64,
    /// The master refused a commit because it would have replaced synced bytes: sync before.
    pub(crate) overwrites: bool,
}

impl Durability {
    /// Whether an fsync has covered the writes up to number `writes`.
    pub(crate) fn covers(&self, writes: u64) -> bool {
        self.durable >= writes
    }

    /// Returns the committed bytes that are not known to be on disk, by block and end.
    pub(crate) fn unsynced(&self) -> &BTreeMap<BlockId, u32> {
        &self.unsynced
    }

    /// Returns the unsynced ends, merged with `more`.
    pub(crate) fn unsynced_with(
        &self,
        more: impl IntoIterator<Item = (BlockId, u32)>,
    ) -> BTreeMap<BlockId, u32> {
        let mut ends = self.unsynced.clone();
        merge(&mut ends, more);
        ends
    }

    pub(crate) fn add_unsynced(&mut self, ends: impl IntoIterator<Item = (BlockId, u32)>) {
        merge(&mut self.unsynced, ends);
    }

    /// Retains only the open blocks, once there are many.
    pub(crate) fn prune(&mut self, is_open: impl Fn(BlockId) -> bool) {
        if self.unsynced.len() > UNSYNCED_KEPT {
            self.unsynced.retain(|block, _| is_open(*block));
        }
    }

    /// Drops the unsynced blocks of an ended session. Returns whether there were any.
    pub(crate) fn abandon_unsynced(&mut self) -> bool {
        !std::mem::take(&mut self.unsynced).is_empty()
    }

    /// Records an fsync of the writes up to number `writes`, which synced blocks up to `ends`.
    pub(crate) fn note_synced(&mut self, writes: u64, ends: BTreeMap<BlockId, u32>) {
        self.durable = self.durable.max(writes);
        self.unsynced
            .retain(|block, end| ends.get(block).is_none_or(|synced| *end > *synced));
    }

    /// Records content fetched at log index `index`. Content `in_log` has no blocks to sync.
    pub(crate) fn note_fetched(&mut self, index: u64, in_log: bool) {
        self.fetched_at = index;
        self.foreign_synced = in_log;
    }

    /// Returns the log index at which the content was fetched. It covers all known remote changes.
    pub(crate) fn fetched_at(&self) -> u64 {
        self.fetched_at
    }

    /// Returns [`Durability::fetched_at`] if foreign data may be unsynced.
    pub(crate) fn foreign_unsynced(&self) -> Option<u64> {
        (!self.foreign_synced).then_some(self.fetched_at)
    }

    /// Records that the foreign data in the content of log index `fetched_at` is synced.
    pub(crate) fn note_foreign_synced(&mut self, fetched_at: u64) {
        self.foreign_synced = self.fetched_at == fetched_at;
    }
}

fn merge(ends: &mut BTreeMap<BlockId, u32>, more: impl IntoIterator<Item = (BlockId, u32)>) {
    for (block, end) in more {
        let known = ends.entry(block).or_default();
        *known = end.max(*known);
    }
}

/// The write-back errors of a file.
#[derive(Debug, Default)]
pub(crate) struct Errors {
    count: u64,
    last: Option<Error>,
    /// The lack of space that has made the file late.
    pub(crate) refusal: Option<Error>,
    lost: Option<Recorded>,
    unreported: Option<Recorded>,
    journal: FileJournal,
}

impl Errors {
    pub(crate) fn new(journal: FileJournal) -> Errors {
        Errors {
            journal,
            ..Errors::default()
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Whether the file was lost with its session. Its handles are unusable until closed.
    pub(crate) fn is_lost(&self) -> bool {
        self.lost.is_some()
    }

    pub(crate) fn lose(&mut self) {
        self.lost = Some(self.journal.write(Fact::Lost));
    }

    pub(crate) fn record(&mut self, error: Error) {
        self.count += 1;
        self.unreported = Some(self.journal.write(Fact::Failed));
        self.last = Some(error);
    }

    /// Returns the last error if there are more than `seen`, and advances `seen`.
    pub(crate) fn check(&mut self, inode: InodeId, seen: &mut u64) -> Result<(), Error> {
        if self.is_lost() {
            return Err(self.refusal.clone().unwrap_or(Error::HandleLost(inode)));
        }
        if *seen < self.count {
            *seen = self.count;
            self.unreported = None;
            return Err(self.last.clone().unwrap_or(Error::ShutDown));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_committed_during_an_fsync_stays_unsynced() {
        let [a, b, c] = [1, 2, 3].map(BlockId);
        let mut durability = Durability::default();
        durability.add_unsynced([(a, 10), (b, 10)]);
        let syncing = durability.unsynced_with([(a, 5)]);
        durability.add_unsynced([(b, 20), (c, 1)]);
        durability.note_synced(2, syncing);
        assert_eq!(durability.unsynced(), &BTreeMap::from([(b, 20), (c, 1)]));
        assert!(durability.covers(2) && !durability.covers(3));
    }

    #[test]
    fn content_fetched_during_an_fsync_stays_unsynced() {
        let mut durability = Durability::default();
        durability.note_fetched(9, false);
        durability.note_foreign_synced(7);
        assert_eq!(durability.foreign_unsynced(), Some(9));
        durability.note_foreign_synced(9);
        assert_eq!(durability.foreign_unsynced(), None);
    }

    #[test]
    fn an_error_is_reported_once_and_a_lost_session_always() {
        let (mut errors, inode, mut seen) = (Errors::default(), InodeId::ROOT, 0);
        let unsynced = Error::PerhapsUnsynced(inode);
        errors.record(unsynced.clone());
        assert_eq!(errors.check(inode, &mut seen), Err(unsynced));
        assert_eq!(errors.check(inode, &mut seen), Ok(()));
        errors.lose();
        for _ in 0..2 {
            assert_eq!(
                errors.check(inode, &mut seen),
                Err(Error::HandleLost(inode))
            );
        }
    }
}
