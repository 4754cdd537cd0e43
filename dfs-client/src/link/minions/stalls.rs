//! Ejects a minion that answers pings, but stalls appends or syncs.
//!
//! The cause is a hanging disk, a broken link between two minions, or the loss of large packets. Only
//! another append shows that it is over. The minion therefore returns on *probation*: its chains get
//! a short timeout, until one acknowledges an append like the one that stalled.

use super::{Minions, Peer, Peers, lags::can_spare};
use crate::link::health::State;
use dfs_proto::{id::MinionId, minion::Liveness};
use std::{sync::atomic::Ordering, time::Duration};

/// The time for a chain to store an append that has arrived, unless appends are slow anyway. It shrinks
/// along the chain, so that the reply identifies the failed minion.
const APPEND_MAX: Duration = Duration::from_millis(2500);

/// The longest timeout of slow appends.
const SLOW_APPEND_MAX: Duration = Duration::from_secs(30);

/// The latency of an append counts half after this time.
const HALF_LIFE: Duration = Duration::from_secs(5);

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

/// The recent appends to all chains. Pure: times are arguments.
#[derive(Debug, Default)]
pub(super) struct Appends {
    /// The highest recent latency, and its time.
    peak: (Duration, Duration),
    /// The time of the first failure since the last success.
    failing_since: Option<Duration>,
    /// The required copies of the last append that has stalled.
    least: usize,
    /// The total of acknowledged bytes.
    bytes: u64,
}

impl Appends {
    pub(super) fn are_failing(&self) -> bool {
        self.failing_since.is_some()
    }

    fn peak(&self, now: Duration) -> Duration {
        let (took, at) = self.peak;
        let halvings = now.saturating_sub(at).div_duration_f64(HALF_LIFE);
        took.mul_f64(0.5f64.powf(halvings))
    }

    fn succeeded(&mut self, bytes: u32, took: Duration, now: Duration) {
        self.peak = (took.max(self.peak(now) * 7 / 8), now);
        self.failing_since = None;
        self.bytes += u64::from(bytes);
    }

    /// Twice the recent latency, so that load is no stall. It also grows while no chain succeeds.
    fn timeout(&self, now: Duration) -> Duration {
        let failing = now.saturating_sub(self.failing_since.unwrap_or(now));
        (self.peak(now) * 2)
            .max(failing / 4)
            .clamp(APPEND_MAX, SLOW_APPEND_MAX)
    }
}

impl Minions {
    /// Returns the total bytes of acknowledged appends.
    pub(crate) fn delivered(&self) -> u64 {
        self.appends.lock().bytes
    }

    /// Records that an append has failed.
    pub(crate) fn append_failed(&self) {
        let now = self.now();
        self.appends.lock().failing_since.get_or_insert(now);
    }

    /// Returns the timeout of an append to this chain.
    pub(crate) fn append_timeout(&self, chain: &[MinionId], least: usize) -> Duration {
        let (now, peers) = (self.now(), self.peers.read());
        let is_tried = |minion: &MinionId| {
            let probation = peers.get(minion).and_then(|p| p.health.lock().probation);
            probation.is_some() && can_spare(&peers, *minion, least, now)
        };
        let is_tried = chain.iter().any(is_tried);
        let appends = self.appends.lock();
        let timeout = appends.timeout(now);
        match is_tried {
            true => (appends.peak(now) * PROBATION_FACTOR).clamp(PROBATION_MIN, timeout),
            false => timeout,
        }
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
        self.appends.lock().succeeded(bytes, took, self.now());
        self.moved.fetch_add(1, Ordering::Relaxed);
    }

    /// Ejects and returns the culprit of a stalled append, for which the head has `named` a minion.
    pub(crate) fn append_stalled(
        &self,
        chain: &[MinionId],
        named: MinionId,
        bytes: u32,
        least: usize,
    ) -> MinionId {
        self.appends.lock().least = least;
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

    /// Returns the minions that a new block avoids, and its head if the chain needs a doubted minion.
    ///
    /// Two broken links can leave too few sound minions. The master would then add any avoided one, and
    /// often repeat the chain that has just stalled. So the minion with the oldest failure gets its
    /// turn, behind a sound head, which may reach it even if this client does not.
    pub(crate) fn avoided(&self) -> (Vec<MinionId>, Option<MinionId>) {
        let least = self.appends.lock().least;
        let (now, peers) = (self.now(), self.peers.read());
        let minion = |peer: &Peer| peer.entry.minion;
        let sound = Vec::from_iter(peers.values().filter(|p| p.is_sound(now)).map(minion));
        let mut doubted = Vec::from_iter(peers.values().filter(|p| p.state(now).is_doubted()));
        doubted.sort_by_cached_key(|peer| {
            let is_absent = peer.entry.liveness != Liveness::Alive;
            (is_absent, peer.health.lock().blamed_at, minion(peer))
        });
        let lacking = least.saturating_sub(sound.len());
        let avoided = doubted.into_iter().skip(lacking).map(minion).collect();
        (avoided, sound.into_iter().min().filter(|_| lacking > 0))
    }

    /// Whether a call to the minion has failed recently.
    pub(crate) fn is_suspect(&self, minion: MinionId) -> bool {
        let (now, peers) = (self.now(), self.peers.read());
        let peer = peers.get(&minion);
        peer.is_none_or(|peer| peer.state(now) == State::Suspect)
    }

    /// Ejects a minion whose sync has timed out, while enough other replicas have synced.
    pub(crate) fn sync_stalled(&self, minion: MinionId, least: usize) {
        self.failed(minion);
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

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn the_timeout_follows_slow_appends_and_returns() {
        let mut appends = Appends::default();
        assert_eq!(appends.timeout(SECOND), APPEND_MAX);
        appends.succeeded(1, 2 * SECOND, 10 * SECOND);
        assert_eq!(appends.timeout(10 * SECOND), 4 * SECOND);
        assert_eq!(appends.timeout(15 * SECOND), APPEND_MAX);
    }

    #[test]
    fn the_timeout_grows_until_a_slow_chain_succeeds() {
        let mut appends = Appends {
            failing_since: Some(SECOND),
            ..Appends::default()
        };
        assert_eq!(appends.timeout(11 * SECOND), APPEND_MAX);
        assert_eq!(appends.timeout(41 * SECOND), 10 * SECOND);
        appends.succeeded(1, SECOND, 41 * SECOND);
        assert_eq!(appends.timeout(41 * SECOND), APPEND_MAX);
    }
}
