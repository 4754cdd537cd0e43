//! Ejects a minion that answers pings, but stalls appends or syncs, or slows down a chain.
//!
//! The cause is a hanging disk, a broken link between two minions, or the loss of large packets. Only
//! another append shows that it is over. The minion therefore returns on *probation*: its chains get
//! a short timeout, until one acknowledges an append like the one that stalled.
//!
//! An append completes when all replicas have it, so its latency does not identify the slow one.
//! During a slow append, the client pings all minions of the chain at once. Only measurements from
//! one machine are comparable: a stalled minion would blame its neighbour.

use super::{Minions, Peer, Peers, medians};
use crate::link::health::{Signal, State};
use dfs_proto::{
    block::BlockPlace,
    id::MinionId,
    minion::Liveness,
    wire::{DialError, within},
};
use futures::{
    StreamExt,
    future::{join, join_all},
    stream::FuturesUnordered,
};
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

/// A minion counts as stalled if its ping takes this long while another has replied.
const PING_MAX: Duration = Duration::from_secs(1);

impl Minions {
    /// Pings `minions` at once, then ejects and returns one that is stalled or has lagged recently.
    /// Skips those in `known`, and leaves at least `least` healthy minions.
    pub(crate) async fn laggard(
        &self,
        minions: &[MinionId],
        known: &[MinionId],
        least: usize,
    ) -> Option<MinionId> {
        let began = self.clock.monotonic();
        let mut pings: FuturesUnordered<_> = minions.iter().map(|m| self.ping(*m)).collect();
        let progress = Vec::from_iter(minions.iter().map(|m| (*m, self.progress(*m))));
        let mut one_answered = false;
        while let Some((minion, took)) = pings.next().await {
            let now = self.clock.monotonic();
            if now > began + PING_MAX * 2 {
                // This process itself stalled.
                return None;
            }
            let Some(took) = took else {
                // An unreachable minion fails the append at once anyway.
                continue;
            };
            one_answered |= took < PING_MAX / 8;
            let is_silent = || progress.contains(&(minion, self.progress(minion)));
            let stalled = took >= PING_MAX && one_answered && is_silent();
            let peers = self.peers.read();
            let spared = !known.contains(&minion) && can_spare(&peers, minion, least, now);
            let Some(peer) = peers.get(&minion).filter(|_| spared) else {
                continue;
            };
            if stalled {
                peer.health.lock().failed(now);
            }
            let medians = medians(&peers, minions, Signal::Ping, now);
            if stalled || peer.stays_slow(Signal::Ping, &medians, now) {
                eject_slowest(peer, now);
                return Some(minion);
            }
        }
        None
    }

    /// Returns the latency of the first of these minions that answers a ping in time.
    pub(crate) async fn first_ping(&self, minions: &[MinionId]) -> Option<Duration> {
        let mut pings: FuturesUnordered<_> = minions.iter().map(|m| self.ping(*m)).collect();
        while let Some((_, took)) = pings.next().await {
            if took.is_some_and(|took| took < PING_MAX) {
                return took;
            }
        }
        None
    }

    /// Returns a minion's ping latency: [`PING_MAX`] on timeout, `None` if it is unreachable.
    async fn ping(&self, minion: MinionId) -> (MinionId, Option<Duration>) {
        let (identity, addresses, health) = match self.peers.read().get(&minion) {
            Some(peer) => (
                peer.entry.identity,
                peer.addresses.clone(),
                peer.health.clone(),
            ),
            None => return (minion, None),
        };
        let began = self.clock.monotonic();
        let answer = async {
            match self.pool.control_of((minion, identity), &addresses).await {
                Ok(link) => link.whoami(within(PING_MAX * 2)).await.ok(),
                Err(DialError::TimedOut { .. }) => std::future::pending().await,
                Err(_) => None,
            }
        };
        let answer = tokio::time::timeout(PING_MAX, answer).await;
        let now = self.clock.monotonic();
        let took = match answer {
            Ok(Some(_)) => now.saturating_sub(began).min(PING_MAX),
            Ok(None) => return (minion, None),
            Err(_) => PING_MAX,
        };
        let mut health = health.lock();
        if took < PING_MAX {
            health.heard(now);
        }
        health.latencies.record(now, Signal::Ping, took);
        (minion, Some(took))
    }

    /// Pings the ejected minions and readmits those that have recovered. Called periodically.
    pub(crate) async fn visit(&self) {
        let (ejected, sound): (Vec<MinionId>, _) = {
            let (peers, now) = (self.peers.read(), self.clock.monotonic());
            let ejected = peers.iter().filter(|(_, p)| p.health.lock().is_ejected());
            let sound = peers.iter().filter(|(_, p)| p.is_sound(now));
            let sound = sound.map(|(minion, _)| *minion).min();
            (ejected.map(|(minion, _)| *minion).collect(), sound)
        };
        if ejected.is_empty() {
            return;
        }
        let pings = join_all(ejected.iter().map(|m| self.ping(*m)));
        let (pings, usual) = join(pings, self.first_ping(sound.as_slice())).await;
        let now = self.clock.monotonic();
        let answered = pings
            .into_iter()
            .filter(|(_, took)| took.is_some_and(|took| took < PING_MAX));
        for (minion, _) in answered {
            let peers = self.peers.read();
            let back = peers
                .get(&minion)
                .is_some_and(|p| p.health.lock().readmit(now, usual.unwrap_or_default()));
            if back {
                tracing::info!(%minion, "minion readmitted to writes: latency is normal again");
            }
        }
    }

    /// Ejects a minion that syncs far slower than the block's other replicas, if at least `least`
    /// healthy minions remain.
    pub(crate) fn judge_syncs(&self, place: &BlockPlace, least: usize) {
        let now = self.clock.monotonic();
        let peers = self.peers.read();
        let medians = medians(&peers, &place.replicas, Signal::Sync, now);
        for peer in place.replicas.iter().filter_map(|m| peers.get(m)) {
            let slow = peer.stays_slow(Signal::Sync, &medians, now);
            if slow && can_spare(&peers, peer.entry.minion, least, now) {
                eject_slowest(peer, now);
            }
        }
    }
}

fn eject_slowest(peer: &Peer, now: Duration) {
    if peer.health.lock().eject(now) {
        let minion = peer.entry.minion;
        tracing::info!(%minion, "minion ejected from writes: far slower than its peers");
    }
}

/// Whether enough healthy minions remain for a new block without this one. Otherwise the master
/// would pick among the avoided minions, which may be dead.
fn can_spare(peers: &Peers, minion: MinionId, least: usize, now: Duration) -> bool {
    let others = peers.values().filter(|p| p.entry.minion != minion);
    others.filter(|p| p.is_sound(now)).count() >= least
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
