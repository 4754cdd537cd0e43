//! Measures the round trip to each minion, so that reads and chains avoid a far site.

use super::{Minions, Peer, Peers};
use dfs_host::task;
use dfs_proto::{
    id::MinionId,
    minion::Liveness,
    wire::{Address, within},
};
use futures::future::join_all;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{runtime::Handle, task::JoinHandle, time::timeout};

/// A minion is far if its round trip exceeds twice the shortest one by this much.
const MARGIN: Duration = Duration::from_millis(4);

/// The most pings of one measurement, of which the quickest counts, and the limit of each.
const PINGS: usize = 3;
const PING_MAX: Duration = Duration::from_secs(2);

/// The age at which a measurement is repeated, and the same for a far minion, which may have been busy.
const AGE_MAX: Duration = Duration::from_secs(300);
const FAR_AGE_MAX: Duration = Duration::from_secs(20);

/// A transfer measures anew after a pause of this much for each minion. The machine may have moved.
const PAUSE_PER_MINION: Duration = Duration::from_millis(200);

/// The largest cluster whose links are all dialed ahead of their use.
const DIALED_MAX: usize = 8;

/// The last measurement of a minion.
#[derive(Debug, Clone, Copy)]
struct Trip {
    began: Duration,
    took: Duration,
    /// The first ping is under way, so `took` is that of the previous measurement.
    is_pending: bool,
}

impl Trip {
    fn at(self, now: Duration) -> Duration {
        match self.is_pending {
            true => self.took.max(now.saturating_sub(self.began)),
            false => self.took,
        }
    }
}

/// The measurements.
#[derive(Debug, Default)]
pub(super) struct Distances {
    trips: Mutex<BTreeMap<MinionId, Trip>>,
    /// The start of the last transfer.
    used: Mutex<Option<Duration>>,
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

    /// The round trip above which a minion is far.
    fn far_limit(&self, now: Duration) -> Option<Duration> {
        let trips = self.distances.trips.lock();
        trips.values().map(|trip| trip.at(now) * 2 + MARGIN).min()
    }

    /// Whether a round trip to the nearest minion takes at most a few milliseconds, or is unknown.
    pub(super) fn are_close(&self) -> bool {
        self.far_limit(self.now()) < Some(MARGIN * 3)
    }

    /// The minions that are much farther than the nearest one, or have yet to answer.
    pub(crate) fn far(&self) -> Vec<MinionId> {
        let now = self.now();
        let limit = self.far_limit(now);
        let trips = self.distances.trips.lock();
        let far = trips.iter().filter(|(_, trip)| Some(trip.at(now)) > limit);
        far.map(|(minion, _)| *minion).collect()
    }

    /// Records the start of a transfer. After a pause, starts a measurement and returns its task.
    pub(crate) fn note_transfer(self: &Arc<Self>, runtime: &Handle) -> Option<JoinHandle<()>> {
        let count = u32::try_from(self.distances.trips.lock().len()).ok()?;
        let (now, pause) = (self.now(), PAUSE_PER_MINION * count);
        let last = self.distances.used.lock().replace(now);
        last.is_none_or(|last| now >= last + pause).then(|| {
            let minions = self.clone();
            task::spawn_on(runtime, async move { minions.measure(pause).await })
        })
    }

    /// Like [`Minions::far`], for a new chain. Waits for a measurement if that costs only milliseconds.
    pub(crate) async fn far_for_chain(self: &Arc<Self>, runtime: &Handle) -> Vec<MinionId> {
        let are_close = self.are_close();
        if let Some(measuring) = self.note_transfer(runtime)
            && are_close
        {
            let _ = timeout(MARGIN * 4, measuring).await;
        }
        self.far()
    }

    /// Repeats the measurements that are due, or older than `age_max`.
    pub(crate) async fn measure(&self, age_max: Duration) {
        let (now, far, mut due) = (self.now(), self.far(), Vec::new());
        let record = |minion, took, is_pending| {
            let trip = Trip {
                began: now,
                took,
                is_pending,
            };
            self.distances.trips.lock().insert(minion, trip);
        };
        for (minion, peer) in self
            .peers
            .read()
            .iter()
            .filter(|(_, peer)| peer.entry.liveness == Liveness::Alive)
        {
            let last = self.distances.trips.lock().get(minion).copied();
            let age = age_max.min(if far.contains(minion) {
                FAR_AGE_MAX
            } else {
                AGE_MAX
            });
            if !is_remote(peer) {
                record(*minion, Duration::ZERO, false);
            } else if last.is_none_or(|last| now >= last.began + age) {
                record(*minion, last.map_or(PING_MAX, |last| last.at(now)), true);
                due.push(((*minion, peer.entry.identity), peer.addresses.clone()));
            }
        }
        due.sort_by_key(|((minion, _), _)| *minion);
        join_all(due.into_iter().map(|(who, addresses)| async move {
            let (link, mut took) = (self.pool.control_of(who, &addresses).await.ok()?, PING_MAX);
            for _ in 0..PINGS {
                let sent = self.now();
                link.whoami(within(PING_MAX)).await.ok()?;
                took = took.min(self.now().saturating_sub(sent));
                record(who.0, took, false);
                if took < MARGIN {
                    break;
                }
            }
            Some(())
        }))
        .await;
    }

    /// Opens the links for reads. Each takes three round trips, which a program would wait for in turn.
    pub(crate) async fn dial_ahead(&self) {
        let (now, mut links) = (self.now(), Vec::new());
        let each = self.pool.settings().bulk_links;
        for (minion, peer) in self
            .peers
            .read()
            .iter()
            .filter(|(_, peer)| peer.is_sound(now))
        {
            links.extend(
                (0..each).map(|key| ((*minion, peer.entry.identity), peer.addresses.clone(), key)),
            );
        }
        links.sort_by_key(|((minion, _), ..)| *minion);
        if links.len() <= each * DIALED_MAX {
            join_all(
                links
                    .iter()
                    .map(|(who, addresses, key)| self.pool.bulk_of(*who, addresses, *key as u64)),
            )
            .await;
        }
    }
}
