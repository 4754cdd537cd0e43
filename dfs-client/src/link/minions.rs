//! Connections to the minions: the roster, their health, and single calls.
//!
//! This module never retries, because recovery depends on the request. A call fails only when its link
//! falls silent: a transfer may take any time, and the minion limits its own work.

mod distances;
mod reads;
mod stalls;

use super::{
    budget::{Budget, Counts, Tally},
    flow::Flow,
    health::{Comparison, Health, Signal, State},
    waits::{Wait, Waits},
};
use crate::settings::Settings;
use dfs_host::clock::Clock;
use dfs_proto::wire::Client;
use dfs_proto::wire::{Greeting, ServiceKind, dial_as};
use dfs_proto::{
    block::BlockPlace,
    error::BlockError,
    id::{BlockId, FilesystemId, MinionId},
    minion::{Liveness, MinionEntry},
    service::{Append, Appended, BlockBytes, MinionClient},
    timing::CALL_MAX,
    wire::{Address, DialError, Keyring, Pool, PoolSettings, unless_silent, within},
};
use parking_lot::{Mutex, RwLock};
pub(crate) use reads::Patience;
pub(crate) use stalls::STALL_MIN;
use std::{
    collections::HashMap,
    future::Future,
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};
use tarpc::{client::RpcError, context::Context};

/// The name of an append among the waits.
const APPEND: &str = "an append";

/// The reason why a call to a minion failed.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Failure {
    /// The minion rejected the request.
    #[error(transparent)]
    Refused(BlockError),
    /// The minion is unreachable, or the link broke.
    #[error("{0}")]
    Unreachable(String),
    /// The link was silent for this long.
    #[error("no answer within {} ms", .0.as_millis())]
    TimedOut(Duration),
    /// The minion could not send its reply, most likely because it exceeds a frame.
    #[error("the answer could not be sent: {0}")]
    TooLarge(String),
    /// The minion replied far later than its peers to simultaneous pings.
    #[error("it answers far later than the others")]
    Lags,
    /// The minion has delayed an append until the chain failed with this message.
    #[error("{0}")]
    Stalled(String),
    /// The reply does not match the request or its checksum.
    #[error("{0}")]
    Damaged(String),
}

/// A failure and the minion that caused it.
#[derive(Debug, Clone, thiserror::Error)]
#[error("minion {minion}: {failure}")]
pub(crate) struct MinionFailure {
    pub(crate) minion: MinionId,
    pub(crate) failure: Failure,
}

impl MinionFailure {
    /// Whether the minion works, and only the capability was out of date.
    pub(crate) fn is_unauthorized(&self) -> bool {
        matches!(self.failure, Failure::Refused(BlockError::Unauthorized(_)))
    }
}

#[derive(Debug)]
struct Peer {
    entry: MinionEntry,
    addresses: Arc<Vec<Address>>,
    near: bool,
    health: Arc<Mutex<Health>>,
}

impl Peer {
    fn state(&self, now: Duration) -> State {
        self.health.lock().state(now)
    }

    /// Updates and returns whether the minion is an outlier among the `medians` of a signal.
    fn judge(&self, signal: Signal, medians: &[(MinionId, Duration)]) -> bool {
        let minion = self.entry.minion;
        let comparison = Comparison::of(minion, medians);
        let mut health = self.health.lock();
        let was_slow = health.latencies.is_outlier(signal);
        let slow = health.latencies.judge(signal, comparison);
        if slow != was_slow {
            tracing::debug!(%minion, ?signal, slow, "latency rating changed");
        }
        slow
    }

    /// Like [`Peer::judge`], and returns whether that verdict has lasted long enough for an ejection.
    fn stays_slow(&self, signal: Signal, medians: &[(MinionId, Duration)], now: Duration) -> bool {
        self.judge(signal, medians);
        self.health.lock().latencies.stays_outlier(signal, now)
    }

    /// Whether the minion appears fit for new blocks.
    fn is_sound(&self, now: Duration) -> bool {
        self.entry.liveness == Liveness::Alive && !self.state(now).is_doubted()
    }
}

type Peers = HashMap<MinionId, Peer>;

/// Returns the recent median latency of each of `minions` that has enough samples.
fn medians(
    peers: &Peers,
    minions: &[MinionId],
    signal: Signal,
    now: Duration,
) -> Vec<(MinionId, Duration)> {
    let median = |m: &MinionId| peers.get(m)?.health.lock().latencies.median(now, signal);
    minions
        .iter()
        .filter_map(|m| Some((*m, median(m)?)))
        .collect()
}

/// The minions of the cluster.
pub(crate) struct Minions {
    pool: Pool<MinionClient>,
    clock: Arc<dyn Clock>,
    /// Current waits, for diagnostics.
    waits: Waits,
    host: String,
    filesystem: Arc<OnceLock<FilesystemId>>,
    peers: RwLock<Peers>,
    budget: Mutex<Budget>,
    pub(crate) counts: Counts,
    reported: Mutex<Tally>,
    inbound: Mutex<Flow>,
    cuts: reads::Cuts,
    distances: distances::Distances,
    appends: Mutex<stalls::Appends>,
    /// See [`Minions::moved`].
    moved: AtomicU64,
    /// The completed fetches.
    fetches: AtomicU64,
    /// The blocks or links that one file may use at once.
    pub(crate) width: usize,
}

impl Minions {
    pub(crate) fn new(
        settings: &Settings,
        clock: Arc<dyn Clock>,
        filesystem: Arc<OnceLock<FilesystemId>>,
        waits: Waits,
        keyring: Keyring,
    ) -> Minions {
        let (known, width) = (filesystem.clone(), dfs_host::runtime::transfer_width());
        let pool = Pool::new(PoolSettings {
            bulk_links: width.max(2),
            backoff_max: Duration::from_secs(1),
            filesystem: Arc::new(move || known.get().copied()),
            keyring,
            ..PoolSettings::default()
        });
        Minions {
            pool,
            width,
            clock,
            waits,
            host: settings.host.clone(),
            filesystem,
            peers: RwLock::default(),
            budget: Mutex::default(),
            counts: Counts::default(),
            cuts: reads::Cuts::default(),
            distances: distances::Distances::default(),
            reported: Mutex::default(),
            inbound: Mutex::default(),
            appends: Mutex::default(),
            moved: AtomicU64::new(0),
            fetches: AtomicU64::new(0),
        }
    }

    /// Counts the minions that both the master and this client consider healthy.
    pub(crate) fn sound(&self) -> usize {
        let now = self.clock.monotonic();
        let peers = self.peers.read();
        peers.values().filter(|p| p.is_sound(now)).count()
    }

    /// Replaces the roster.
    pub(crate) fn learn(&self, roster: Vec<MinionEntry>) {
        let mut peers = self.peers.write();
        let old = std::mem::take(&mut *peers);
        for entry in roster {
            let near = !self.host.is_empty() && entry.host == self.host;
            // A minion without a network address is dialed at its socket, whatever its host is called.
            let local = near || entry.addresses.iter().all(|a| a.starts_with("unix:"));
            let mut addresses: Vec<Address> = entry
                .addresses
                .iter()
                .filter_map(|a| a.parse().ok())
                .filter(|a| local || !matches!(a, Address::Unix(_)))
                .collect();
            addresses.sort_by_key(|a| !matches!(a, Address::Unix(_)));
            let before = old.get(&entry.minion);
            let health = before.map(|p| p.health.clone());
            if entry.liveness == Liveness::Alive
                && let Some(gone) = before.filter(|p| p.entry.liveness != Liveness::Alive)
            {
                gone.health.lock().note_back();
            }
            let peer = Peer {
                addresses: Arc::new(addresses),
                near,
                health: health.unwrap_or_default(),
                entry,
            };
            peers.insert(peer.entry.minion, peer);
        }
        self.distances.note_roster(&peers);
    }

    /// Asks one minion, in turns, for the address of a moved master.
    pub(crate) async fn ask_for_master(&self, turn: usize, patience: Duration) -> Option<String> {
        let address = self
            .peers
            .read()
            .values()
            .cycle()
            .nth(turn)?
            .addresses
            .first()?
            .clone();
        let greeting = Greeting {
            service: ServiceKind::Minion,
            filesystem: None,
        };
        let dialed = dial_as(self.pool.keyring(), &address, &greeting, patience)
            .await
            .ok()?;
        MinionClient::over(dialed.link)
            .master(within(patience))
            .await
            .ok()?
            .ok()?
    }

    /// Returns the minions that failed recently or are ejected.
    pub(crate) fn doubted(&self) -> Vec<MinionId> {
        let now = self.clock.monotonic();
        let peers = self.peers.read();
        let doubted = peers.iter().filter(|(_, p)| p.state(now).is_doubted());
        doubted.map(|(minion, _)| *minion).collect()
    }

    /// Returns a minion on this machine, round robin by `turn`.
    pub(crate) fn near(&self, turn: u64) -> Option<MinionId> {
        let peers = self.peers.read();
        let alive = |p: &&Peer| p.near && p.entry.liveness == Liveness::Alive;
        let mut near: Vec<MinionId> = peers
            .values()
            .filter(alive)
            .map(|p| p.entry.minion)
            .collect();
        near.sort_unstable();
        let index = usize::try_from(turn % (near.len() as u64).max(1)).ok()?;
        near.get(index).copied()
    }

    /// Returns the rest of a chain with addresses, for an append request.
    pub(crate) fn chain(&self, replicas: &[MinionId]) -> Vec<(MinionId, Vec<String>)> {
        let peers = self.peers.read();
        let addresses = |m| peers.get(m).map(|p: &Peer| p.entry.addresses.clone());
        replicas
            .iter()
            .map(|minion| (*minion, addresses(minion).unwrap_or_default()))
            .collect()
    }

    /// Records a failure that another minion observed.
    pub(crate) fn failed(&self, minion: MinionId) {
        let now = self.clock.monotonic();
        if let Some(peer) = self.peers.read().get(&minion) {
            let mut health = peer.health.lock();
            health.failed(now);
            health.blamed_at = now;
        }
    }

    /// Whether all these minions are healthy, and no link to them has closed.
    pub(crate) fn are_ready(&self, minions: &[MinionId]) -> bool {
        let (now, peers) = (self.clock.monotonic(), self.peers.read());
        let is_ready = |peer: &Peer| peer.is_sound(now) && !self.pool.drop_link(&peer.addresses);
        minions.iter().all(|m| peers.get(m).is_some_and(is_ready))
    }

    /// Whether writers should avoid a minion.
    pub(crate) fn is_doubted(&self, minion: MinionId) -> bool {
        let now = self.clock.monotonic();
        let peers = self.peers.read();
        peers.get(&minion).is_none_or(|p| p.state(now).is_doubted())
    }

    /// A number that grows whenever bytes of an append reach a minion. The repetitions of failed appends
    /// count only once they succeed.
    pub(crate) fn moved(&self) -> u64 {
        self.moved.load(Ordering::Relaxed)
    }

    /// A number that changes whenever a minion's bulk links make progress.
    pub(crate) fn progress(&self, minion: MinionId) -> u64 {
        let peers = self.peers.read();
        let peer = peers.get(&minion);
        peer.map_or(0, |peer| self.pool.progress(&peer.addresses, true))
    }

    /// Appends to a block at the head of its chain. Drops `turn` once the request is in its link's queue.
    pub(crate) async fn append(
        &self,
        head: MinionId,
        (append, turn): (Append, impl Sized),
        timeout: Duration,
    ) -> Result<Appended, MinionFailure> {
        let key = append.block.0;
        let what = (APPEND, timeout);
        let appending = self.call(head, Some(key), what, |link, context| async move {
            let mut reply = pin!(link.append(context, append));
            let first = futures::poll!(&mut reply);
            drop(turn);
            match first {
                Poll::Ready(reply) => reply,
                Poll::Pending => reply.await,
            }
        });
        appending.await.inspect_err(|failed| {
            if let (Failure::TimedOut(_), Some(peer)) =
                (&failed.failure, self.peers.read().get(&head))
            {
                // A link that has lost packets stays blocked long after the network's repair.
                self.pool.reset(&peer.addresses);
            }
        })
    }

    /// Syncs a replica up to `end`.
    pub(crate) async fn sync(
        &self,
        minion: MinionId,
        place: &BlockPlace,
        end: u32,
        timeout: Duration,
    ) -> Result<(), MinionFailure> {
        let (capability, block) = (place.capability.clone(), place.block);
        let what = ("a sync", timeout);
        let began = self.clock.monotonic();
        let sync = self.call(minion, None, what, |link, context| async move {
            link.sync(context, capability, block, end).await
        });
        sync.await?;
        self.record(minion, Signal::Sync, began);
        Ok(())
    }

    /// Reads whole pieces of a replica; they are not verified here.
    pub(crate) async fn read(
        &self,
        minion: MinionId,
        place: &BlockPlace,
        ranges: &[(u32, u32)],
        timeout: Duration,
    ) -> Result<Vec<BlockBytes>, MinionFailure> {
        let (capability, block): (_, BlockId) = (&place.capability, place.block);
        // Neighbouring megabytes go over different links.
        let key = block.0 ^ u64::from(ranges.first().map_or(0, |(start, _)| start >> 20));
        let bytes = ranges.iter().map(|(start, end)| end - start).sum();
        let what = ("a read", timeout);
        let began = self.clock.monotonic();
        let fetching = self.fetching(bytes);
        let read = self.call(minion, Some(key), what, |client, context| async move {
            let &[(start, end)] = ranges else {
                return client
                    .read_ranges(context, capability.clone(), block, ranges.to_vec())
                    .await;
            };
            let read = client
                .read(context, capability.clone(), block, start, end)
                .await?;
            Ok(read.map(|read| vec![read]))
        });
        let read = read.await?;
        fetching.have_arrived();
        self.record(minion, Signal::read(bytes), began);
        Ok(read)
    }

    /// Records the latency of a request that has just succeeded.
    fn record(&self, minion: MinionId, signal: Signal, began: Duration) {
        if let Some(peer) = self.peers.read().get(&minion) {
            let now = self.clock.monotonic();
            let took = now.saturating_sub(began);
            peer.health.lock().latencies.record(now, signal, took);
        }
    }

    async fn call<T, F, Answer>(
        &self,
        minion: MinionId,
        bulk: Option<u64>,
        (what, timeout): (&'static str, Duration),
        call: F,
    ) -> Result<T, MinionFailure>
    where
        F: FnOnce(MinionClient, Context) -> Answer,
        Answer: Future<Output = Result<Result<T, BlockError>, RpcError>>,
    {
        let fail = |failure| MinionFailure { minion, failure };
        let known = {
            let peers = self.peers.read();
            let peer = peers.get(&minion);
            peer.map(|p| (p.entry.identity, p.addresses.clone(), p.health.clone()))
        };
        let Some((identity, addresses, health)) = known else {
            return Err(fail(Failure::Unreachable(
                "it is not in the roster".to_owned(),
            )));
        };
        let _row = self.waits.write(Wait::Minion { minion, what });
        let answer = async {
            loop {
                let dialed = match bulk {
                    Some(key) => self.pool.bulk_of((minion, identity), &addresses, key).await,
                    None => self.pool.control_of((minion, identity), &addresses).await,
                };
                match dialed {
                    Ok(client) => return Ok(call(client, within(CALL_MAX)).await),
                    // The dial continues.
                    Err(DialError::TimedOut { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        };
        let mut seen = None;
        let progress = || {
            let progress = self.pool.progress(&addresses, bulk.is_some());
            let has_moved = seen.replace(progress).is_some_and(|seen| seen != progress);
            if has_moved && what == APPEND && !self.appends.lock().are_failing() {
                self.moved.fetch_add(1, Ordering::Relaxed);
            }
            progress
        };
        let answer = pin!(answer);
        let answer = match unless_silent(timeout, progress, answer).await {
            Some(Ok(answer)) => answer,
            Some(Err(error)) => {
                health.lock().failed(self.clock.monotonic());
                return Err(fail(Failure::Unreachable(error.to_string())));
            }
            None => Err(RpcError::DeadlineExceeded),
        };
        let now = self.clock.monotonic();
        match answer {
            Ok(Ok(answer)) => {
                health.lock().answered(now);
                Ok(answer)
            }
            Ok(Err(error)) => {
                health.lock().heard(now);
                Err(fail(Failure::Refused(error)))
            }
            Err(RpcError::DeadlineExceeded) => {
                health.lock().failed(now);
                Err(fail(Failure::TimedOut(timeout)))
            }
            Err(RpcError::Server(error)) => {
                health.lock().heard(now);
                Err(fail(Failure::TooLarge(error.to_string())))
            }
            Err(error) => {
                self.pool.drop_link(&addresses);
                health.lock().failed(now);
                Err(fail(Failure::Unreachable(error.to_string())))
            }
        }
    }
}
