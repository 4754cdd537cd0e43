//! Lets the commits of mapped pages cross each other without a deadlock, and without a stale page.
//!
//! A session commits its pages of a file before it acknowledges a recall of that file. Two sessions could
//! thus wait for each other's acknowledgement. The commits and views of a recalled file therefore wait for no
//! reader (L3). The recalls that such a commit leaves behind are *unawaited*: later changes of the
//! file wait for them, and so do its writer's `fsync` and unlock.

use super::{state::Sessions, table::Heard};
use dfs_proto::id::{InodeId, SessionId};

impl Sessions {
    /// Returns once a session owes an acknowledgement for one of these files, after event `heard`.
    pub(super) async fn until_recalled(&self, session: SessionId, files: &[InodeId], heard: u64) {
        let events = self.table.lock().watch(session);
        let is_recalled = || self.table.lock().is_recalled(session, files, heard);
        if let Some(mut events) = events {
            loop {
                if is_recalled() {
                    return;
                }
                if events.changed().await.is_err() {
                    break;
                }
            }
        }
        std::future::pending().await
    }

    /// Records that a change of these files proceeds before a session has acknowledged its event.
    pub(super) fn note_unawaited(&self, files: &[InodeId], (session, number): (SessionId, u64)) {
        let mut all = self.unawaited.lock();
        for file in files {
            if !all.contains(&(*file, session, number)) {
                all.push((*file, session, number));
            }
        }
    }

    /// The events by which other sessions have yet to drop older content of these files.
    pub(super) fn unawaited(&self, session: SessionId, files: &[InodeId]) -> Vec<(SessionId, u64)> {
        let mut all = self.unawaited.lock();
        all.retain(|(_, other, number)| {
            let heard = self.table.lock().heard(*other, *number, self.now());
            matches!(heard, Heard::NotYet(..))
        });
        let others = all
            .iter()
            .filter(|(file, other, _)| *other != session && files.contains(file));
        others.map(|(_, other, number)| (*other, *number)).collect()
    }

    /// Waits until no other session can show content of a file that an applied commit has replaced.
    pub(crate) async fn await_invalidations(&self, session: SessionId, file: InodeId) {
        for (other, number) in self.unawaited(session, &[file]) {
            self.wait_until_heard(other, number).await;
        }
    }
}
