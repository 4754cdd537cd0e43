//! Identifies and ejects the minion that slows down a replication chain.
//!
//! An append completes when all replicas have it, so its latency does not identify the slow one.
//! During a slow append, the client pings all minions of the chain at once. Only measurements from
//! one machine are comparable: a stalled minion would blame its neighbour.

use super::{Minions, Peer, Peers, medians};
use crate::link::health::Signal;
use dfs_proto::{
    block::BlockPlace,
    id::MinionId,
    wire::{DialError, within},
};
use futures::{
    StreamExt,
    future::{join, join_all},
    stream::FuturesUnordered,
};
use std::time::Duration;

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
                eject(peer, now);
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
                eject(peer, now);
            }
        }
    }
}

fn eject(peer: &Peer, now: Duration) {
    if peer.health.lock().eject(now) {
        let minion = peer.entry.minion;
        tracing::info!(%minion, "minion ejected from writes: far slower than its peers");
    }
}

/// Whether enough healthy minions remain for a new block without this one. Otherwise the master
/// would pick among the avoided minions, which may be dead.
pub(super) fn can_spare(peers: &Peers, minion: MinionId, least: usize, now: Duration) -> bool {
    let others = peers.values().filter(|p| p.entry.minion != minion);
    others.filter(|p| p.is_sound(now)).count() >= least
}
