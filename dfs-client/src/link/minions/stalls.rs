//! Ejects a minion that answers pings, but stalls appends or syncs.
//!
//! The cause is a hanging disk, a broken link between two minions, or the loss of large packets. Only
//! another append shows that it is over. The minion therefore returns on *probation*: its chains get
//! a short timeout, until one acknowledges an append like the one that stalled.

use super::{Minions, Peers, lags::can_spare};
use dfs_proto::id::MinionId;
use std::time::Duration;

/// Timeout of an append. It shrinks along the chain, so that the reply identifies the failed
/// minion.
const APPEND_MAX: Duration = Duration::from_millis(2500);

/// The shortest timeout on probation.
const PROBATION_MIN: Duration = Duration::from_millis(500);

/// The timeout on probation, as a multiple of the recent latency of appends.
const PROBATION_FACTOR: u32 = 4;

/// A faster failure is a refusal, which costs little when it recurs.
pub(crate) const STALL_MIN: Duration = Duration::from_millis(300);

/// Appends above 64 KiB all take the same route, along the chain.
const PROOF_BYTES_MAX: u32 = (64 << 10) + 1;

/// An ejected minion that runs has answered a ping within this time.
const PINGED_WITHIN: Duration = Duration::from_secs(3);

impl Minions {
    /// Returns the timeout of an append to this chain.
    pub(crate) fn append_timeout(&self, chain: &[MinionId], least: usize) -> Duration {
        let (now, peers) = (self.now(), self.peers.read());
        let is_tried = |minion: &MinionId| {
            let probation = peers.get(minion).and_then(|p| p.health.lock().probation);
            probation.is_some() && can_spare(&peers, *minion, least, now)
        };
        if !chain.iter().any(is_tried) {
            return APPEND_MAX;
        }
        let usual = *self.append_time.lock();
        (usual * PROBATION_FACTOR).clamp(PROBATION_MIN, APPEND_MAX)
    }

    /// Records that a chain has acknowledged an append of `bytes`.
    pub(crate) fn appended(&self, chain: &[MinionId], bytes: u32, took: Duration) {
        let peers = self.peers.read();
        for peer in chain.iter().filter_map(|minion| peers.get(minion)) {
            let mut health = peer.health.lock();
            health.accused = None;
            if !health.is_ejected() {
                health.probation.take_if(|proof| bytes >= *proof);
            }
        }
        let mut usual = self.append_time.lock();
        *usual = (*usual * 7 + took) / 8;
    }

    /// Ejects and returns the culprit of a stalled append, for which the head has `named` a minion.
    pub(crate) fn append_stalled(
        &self,
        chain: &[MinionId],
        named: MinionId,
        bytes: u32,
        least: usize,
    ) -> MinionId {
        let (now, peers) = (self.now(), self.peers.read());
        let mut culprit = named;
        if let Some(head) = chain.first().and_then(|head| peers.get(head)) {
            let earlier = head.health.lock().accused.replace(named);
            // A head that also stalls without the minion that it named before cannot send.
            if earlier.is_some_and(|earlier| !chain.contains(&earlier)) {
                culprit = head.entry.minion;
            }
        }
        if !can_spare(&peers, culprit, least, now) {
            // The earlier verdicts were wrong, or the fault has moved.
            for peer in peers.values().filter(|p| p.entry.minion != culprit) {
                let mut health = peer.health.lock();
                if health.has_answered(now.saturating_sub(PINGED_WITHIN)) {
                    health.pardon(now);
                }
            }
        }
        eject(&peers, culprit, bytes, least, now);
        culprit
    }

    /// Ejects a minion whose sync has timed out, while enough other replicas have synced.
    pub(crate) fn sync_stalled(&self, minion: MinionId, least: usize) {
        eject(&self.peers.read(), minion, 0, least, self.now());
    }
}

fn eject(peers: &Peers, minion: MinionId, bytes: u32, least: usize, now: Duration) {
    let is_spared = can_spare(peers, minion, least, now);
    if let Some(peer) = peers.get(&minion).filter(|_| is_spared) {
        let mut health = peer.health.lock();
        health.probation = health.probation.max(Some(bytes.min(PROOF_BYTES_MAX)));
        if health.eject(now) {
            tracing::info!(%minion, "minion ejected from writes: a request has stalled");
        }
    }
}
