//! Measures the round trip to each minion, so that reads and chains avoid a far site.

use super::{Minions, Peer, Peers};
use dfs_proto::{
    id::MinionId,
    minion::Liveness,
    wire::{Address, within},
};
use futures::future::join_all;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

/// A minion is far if its round trip exceeds twice the shortest one by this much.
const MARGIN: Duration = Duration::from_millis(4);

/// The pings of one measurement, of which the quickest counts, and the limit of each.
const PINGS: usize = 3;
const PING_MAX: Duration = Duration::from_secs(2);

/// The age at which a measurement is repeated, and the same for a far minion, which may have been busy.
const AGE_MAX: Duration = Duration::from_secs(300);
const FAR_AGE_MAX: Duration = Duration::from_secs(20);

/// The largest cluster whose links are all dialed ahead of their use.
const DIALED_MAX: usize = 8;

/// The measurements.
#[derive(Debug, Default)]
pub(super) struct Distances {
    /// The start of each minion's last measurement, and its round trip.
    trips: Mutex<BTreeMap<MinionId, (Duration, Duration)>>,
    are_remote: AtomicBool,
}

fn is_remote(peer: &Peer) -> bool {
    !peer.near && !peer.addresses.iter().all(Address::is_local)
}

impl Distances {
    pub(super) fn note_roster(&self, peers: &Peers) {
        self.are_remote
            .store(!peers.is_empty() && peers.values().all(is_remote), Relaxed);
        self.trips.lock().retain(|minion, _| {
            peers
                .get(minion)
                .is_some_and(|peer| peer.entry.liveness == Liveness::Alive)
        });
    }
}

impl Minions {
    /// Whether every byte from a minion crosses a network.
    pub(crate) fn are_remote(&self) -> bool {
        self.distances.are_remote.load(Relaxed)
    }

    /// The minions that are much farther than the nearest one, or have yet to answer.
    pub(crate) fn far(&self) -> Vec<MinionId> {
        let trips = self.distances.trips.lock();
        let limit = trips.values().map(|(_, trip)| *trip * 2 + MARGIN).min();
        trips
            .iter()
            .filter(|(_, (_, trip))| Some(*trip) > limit)
            .map(|(minion, _)| *minion)
            .collect()
    }

    /// Repeats the measurements that are due.
    pub(crate) async fn measure(&self) {
        let (now, far, mut due) = (self.now(), self.far(), Vec::new());
        for (minion, peer) in self
            .peers
            .read()
            .iter()
            .filter(|(_, peer)| peer.entry.liveness == Liveness::Alive)
        {
            let mut trips = self.distances.trips.lock();
            let (last, age) = (
                trips.get(minion).copied(),
                if far.contains(minion) {
                    FAR_AGE_MAX
                } else {
                    AGE_MAX
                },
            );
            if !is_remote(peer) {
                trips.insert(*minion, (now, Duration::ZERO));
            } else if last.is_none_or(|(at, _)| now >= at + age) {
                trips.insert(*minion, (now, last.map_or(PING_MAX, |(_, trip)| trip)));
                due.push(((*minion, peer.entry.identity), peer.addresses.clone()));
            }
        }
        due.sort_by_key(|((minion, _), _)| *minion);
        join_all(due.into_iter().map(|(who, addresses)| async move {
            let (link, mut trip) = (self.pool.control_of(who, &addresses).await.ok()?, PING_MAX);
            for _ in 0..PINGS {
                let sent = self.now();
                link.client.whoami(within(PING_MAX)).await.ok()?;
                trip = trip.min(self.now().saturating_sub(sent));
            }
            self.distances.trips.lock().insert(who.0, (now, trip))
        }))
        .await;
    }

    /// Opens the links for reads. Each takes three round trips, which a program would wait for in turn.
    pub(crate) async fn dial_ahead(&self) {
        let (now, mut links) = (self.now(), Vec::new());
        for (minion, peer) in self
            .peers
            .read()
            .iter()
            .filter(|(_, peer)| peer.is_sound(now))
        {
            links.extend(
                [0, 1].map(|key| ((*minion, peer.entry.identity), peer.addresses.clone(), key)),
            );
        }
        links.sort_by_key(|((minion, _), ..)| *minion);
        if links.len() <= 2 * DIALED_MAX {
            join_all(
                links
                    .iter()
                    .map(|(who, addresses, key)| self.pool.bulk_of(*who, addresses, *key)),
            )
            .await;
        }
    }
}
