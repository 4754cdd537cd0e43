//! Connects the places of directories to the kernel and to recalls.

use super::Invalidator;
use crate::invalidation::places::{Place, Places};
use dfs_proto::{id::InodeId, session::Recall};
use parking_lot::MutexGuard;
use tokio::time::Instant;

impl Invalidator {
    pub(crate) fn places(&self) -> MutexGuard<'_, Places> {
        self.shared.places.lock()
    }

    /// Records the directory that a thread's lookup has found, if any. Call this before the reply.
    pub(crate) fn note_lookup(&self, thread: u32, place: Place, found: Option<InodeId>) {
        let (parent, kernel) = (place.0, self.shared.kernel.get());
        let is_cached = || {
            kernel
                .zip(found)
                .is_some_and(|(kernel, inode)| kernel.has(inode))
        };
        if self.places().look_up(thread, place, found, is_cached) {
            found
                .into_iter()
                .chain([parent])
                .for_each(|inode| self.attributes(inode));
        }
    }

    pub(super) fn note_recall(&self, recall: &Recall) {
        if !recall.whole && !recall.names.is_empty() {
            let entries = &mut self.shared.recent.lock().entries;
            entries.note_shared(recall.inode, Instant::now());
        }
        if self.places().recall(recall) {
            self.shared.moving.notify_one();
        }
    }

    /// Returns when another mount may be moving a directory.
    pub(crate) async fn moving(&self) {
        self.shared.moving.notified().await;
    }
}
