//! The leader's state about standby minions: their positions, and the snapshots sent to them.

use crate::{cluster::Standbys, folder::Outdated, standby::Outgoing};
use dfs_host::clock::Clock;
use dfs_proto::id::MinionId;
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::atomic::AtomicBool, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Maximum wait for a standby minion to catch up.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(500);

/// The progress of the standby copies of the log.
pub struct StandbyState {
    /// The standby minions.
    pub minions: Mutex<Standbys>,
    /// Snapshots being sent to standby minions and backups.
    pub outgoing: Outgoing,
    /// Notified when a standby minion reports its position.
    pub progress: Notify,
    /// Set when a standby minion shows that this master is outdated and must stop.
    pub outdated: watch::Sender<Option<Outdated>>,
    /// Set once a minion of another machine has confirmed this master, or if there is none.
    pub confirmed: AtomicBool,
    /// Minions whose copy has entries that the last recovery omitted.
    pub preserved: Mutex<BTreeSet<MinionId>>,
    /// The recovery has given up copies that end at this entry or before.
    pub discarded: u64,
}

impl StandbyState {
    pub(super) fn new(epoch: u64, discarded: u64, now: Duration) -> StandbyState {
        StandbyState {
            minions: Mutex::new(Standbys::of(now)),
            outgoing: Outgoing::of(epoch),
            progress: Notify::new(),
            outdated: watch::Sender::new(None),
            confirmed: AtomicBool::new(false),
            preserved: Mutex::default(),
            discarded,
        }
    }

    /// Records whether a minion's copy must be preserved.
    pub fn note_preserved(&self, minion: MinionId, is_preserved: bool) {
        let mut preserved = self.preserved.lock();
        if !is_preserved {
            preserved.remove(&minion);
        } else if preserved.insert(minion) {
            tracing::warn!(%minion, "a standby copy has changes that the recovery omitted; preserving it");
        }
    }

    /// Waits until a standby minion holds the log up to `index`, or none follows. Returns `false`
    /// on timeout.
    pub(super) async fn wait_for(&self, index: u64, clock: &dyn Clock) -> bool {
        let has = || self.minions.lock().has(index, clock.monotonic());
        let waiting = async {
            loop {
                let reported = self.progress.notified();
                if has() {
                    return;
                }
                reported.await;
            }
        };
        // Check again after the timeout: a silent standby minion may have stopped following.
        timeout(STANDBY_TIMEOUT, waiting).await.is_ok() || has()
    }
}
