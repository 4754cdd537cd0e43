//! Holds back the reply to an `fsync` until a standby copy has its change.
//!
//! A lone master's disk is otherwise the only place of a synced change. If the standbys fall silent,
//! the master raises an alarm and continues without them, until one has caught up.

use super::state::StandbyState;
use dfs_proto::change::Change;
use std::time::Duration;
use tokio::time::timeout;

/// The wait for a standby copy, after which the alarm replaces it.
const COVER_TIMEOUT: Duration = Duration::from_secs(2);

impl StandbyState {
    /// The last index that a standby copy has, or `u64::MAX` if none is expected.
    fn covered(&self) -> u64 {
        if self.host.group.is_replicated() {
            return u64::MAX;
        }
        let all = self.standby_candidates();
        let covered = self
            .holders
            .lock()
            .covered(&all, self.ids.epoch(), self.now());
        covered.unwrap_or(u64::MAX)
    }

    /// Whether a program waits for this change to become durable.
    pub(crate) fn must_cover(change: &Change) -> bool {
        matches!(change, Change::Sync | Change::Commit { durable: true, .. })
    }

    /// Waits until a standby copy has the synced entry `index`, or the alarm says that none has.
    pub(crate) async fn cover(&self, index: u64) {
        let waiting = async {
            loop {
                let reported = self.progress.notified();
                let covered = self.covered();
                if covered >= index || covered < self.uncovered.lock().first {
                    return;
                }
                reported.await;
            }
        };
        // The state decides below, because a copy may also have ceased to be expected.
        let _ = timeout(COVER_TIMEOUT, waiting).await;
        let covered = self.covered();
        if covered < index {
            let mut uncovered = self.uncovered.lock();
            if covered >= uncovered.first {
                tracing::info!("no standby copy follows the log; syncs continue without one");
                uncovered.first = index;
            }
            uncovered.last = uncovered.last.max(index);
        }
    }

    /// Whether a change was acknowledged as synced that no standby copy has yet.
    pub(crate) fn is_behind(&self) -> bool {
        let last = self.uncovered.lock().last;
        self.covered() < last
    }

    /// The last index whose `fsync` needs no further call.
    ///
    /// Clients also learn the epoch from it, so it never precedes this leader's start.
    pub(crate) fn durable(&self) -> u64 {
        self.host
            .group
            .durable()
            .min(self.covered().max(self.first_index))
    }
}
