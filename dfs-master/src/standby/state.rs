//! The leader's state about standby minions: their positions, and the images sent to them.

use super::{
    outgoing::Outgoing,
    selection::{StandbyCandidate, Standbys},
};
use crate::{
    folder::{self, Outdated},
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    trust::TrustState,
};
use dfs_proto::{error::FsError, id::MinionId};
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Maximum wait for a standby minion to catch up.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(500);

/// The first and the last index that were acknowledged as synced without a standby copy.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Uncovered {
    pub(super) first: u64,
    pub(super) last: u64,
}

/// The progress of the standby copies of the log.
pub struct StandbyState {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) trust: Arc<TrustState>,
    pub(crate) minions: Arc<Minions>,
    /// The standby minions.
    pub holders: Mutex<Standbys>,
    /// Images of the tables being sent to standby minions and backups.
    pub outgoing: Outgoing,
    /// Held while a backup begins, so that the order of the numbers is that of the images.
    pub(super) beginning: tokio::sync::Mutex<()>,
    /// Notified when a standby minion reports its position.
    pub progress: Notify,
    /// The syncs that have not waited for a standby copy.
    pub(super) uncovered: Mutex<Uncovered>,
    /// The last index at the start of this leader.
    pub(super) first_index: u64,
    /// Set when a standby minion shows that this master is outdated and must stop.
    pub outdated: watch::Sender<Option<Outdated>>,
    /// Set once a minion of another machine has confirmed this master, or if there is none.
    pub confirmed: AtomicBool,
    /// Minions whose copy has entries that the last recovery omitted.
    pub preserved: Mutex<BTreeSet<MinionId>>,
    /// The recovery has given up copies that end at this entry or before.
    pub discarded: u64,
}

derefs_to_leadership!(StandbyState);

impl StandbyState {
    pub(crate) fn new(minions: &Arc<Minions>) -> StandbyState {
        StandbyState {
            leadership: Arc::clone(&minions.leadership),
            trust: Arc::clone(&minions.trust),
            minions: Arc::clone(minions),
            holders: Mutex::new(Standbys::of(minions.now())),
            outgoing: Outgoing::of(minions.ids.epoch()),
            beginning: tokio::sync::Mutex::default(),
            progress: Notify::new(),
            uncovered: Mutex::default(),
            first_index: minions.reader.applied(),
            outdated: watch::Sender::new(None),
            // The first start after `recover --alone` has the administrator's word.
            confirmed: AtomicBool::new(
                minions.host.group.is_shared()
                    && minions
                        .recovered
                        .is_some_and(|recovered| recovered.epoch + 1 == minions.ids.epoch()),
            ),
            preserved: Mutex::default(),
            discarded: folder::discarded(&*minions.host.disk),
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

    /// Waits up to 0.5 s for a standby minion to hold all applied entries. Returns `true` if one
    /// does, or if none follows.
    ///
    /// Known data must not be destroyed earlier: a master recovered from the copy would still
    /// reference it.
    pub async fn wait_for_standby(&self) -> bool {
        let index = self.reader.applied();
        let group = &self.host.group;
        let has = || group.has_several_voters() || self.holders.lock().has(index, self.now());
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

    /// Returns the minions that could hold a standby copy.
    pub fn standby_candidates(&self) -> Vec<StandbyCandidate> {
        let roster = self.minions.roster.lock();
        let stay = roster.iter().filter(|(_, member)| !member.drains);
        let candidate = stay.map(|(minion, member)| StandbyCandidate {
            minion,
            host: member.registration.host.clone(),
            is_beside_master: member.registration.host == self.host.name,
            liveness: member.liveness,
        });
        candidate.collect()
    }

    /// Stops preserving the standby copies of removed minions.
    pub fn forget_removed_copies(&self) {
        // The set is locked after the roster, and no other lock is taken under it.
        let roster = self.minions.roster.lock();
        let stays = |minion: &MinionId| roster.get(*minion).is_some();
        self.preserved.lock().retain(stays);
    }

    /// Chooses the standby minions and retains the log segments that they need.
    pub(crate) fn choose(&self, is_disk_full: bool, now: Duration) -> Result<(), FsError> {
        self.outgoing.sweep(now);
        if self.host.group.has_several_voters() {
            return Ok(());
        }
        let all = self.standby_candidates();
        self.forget_removed_copies();
        let synced = self.host.group.progress().2;
        let hold = {
            let mut standbys = self.holders.lock();
            standbys.note_synced(synced, now);
            standbys.choose(&all, now);
            standbys.hold(now)
        };
        let held = self
            .host
            .group
            .hold(if is_disk_full { u32::MAX } else { hold });
        held.map_err(|error| FsError::Unavailable(error.to_string()))
    }
}
