//! The pooled links to one peer, with their dial attempts and backoff state.
//!
//! Each attempt runs as its own task. It survives cancelled callers, and concurrent callers share
//! it.

use super::backoff::Backoff;
use crate::id::{FilesystemId, MinionId};
use crate::wire::{
    client::Client,
    dial::{DialError, Dialed, dial},
    handshake::Greeting,
    transport::{Address, LinkWatch},
};
use futures::{
    FutureExt,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The configuration of a pool.
#[derive(Clone)]
pub struct PoolSettings {
    /// Links for bulk data to each peer; at least one is opened.
    pub bulk_links: usize,
    /// Time to open a link, handshake included, over all addresses of a peer.
    pub dial_timeout: Duration,
    /// The nominal wait after the first failed attempt; doubles with each further one.
    pub backoff_min: Duration,
    /// The longest wait between attempts.
    pub backoff_max: Duration,
    /// A peer unused for this long may be evicted.
    pub idle: Duration,
    /// The maximum number of peers.
    pub peers_max: usize,
    /// Seed of the jitter in waits.
    pub seed: u64,
    /// Returns our file system id, once it is known.
    pub filesystem: Arc<dyn Fn() -> Option<FilesystemId> + Send + Sync>,
}

impl Default for PoolSettings {
    fn default() -> PoolSettings {
        PoolSettings {
            bulk_links: 2,
            dial_timeout: Duration::from_secs(1),
            // Reconnects to a restarted daemon within a second.
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            idle: Duration::from_secs(60),
            peers_max: 1024,
            seed: 0,
            filesystem: Arc::new(|| None),
        }
    }
}

/// One peer of a pool.
pub(super) struct Peer<C> {
    settings: Arc<PoolSettings>,
    addresses: Vec<Address>,
    minion: Option<MinionId>,
    slots: Vec<Mutex<Slot<C>>>,
    trouble: Mutex<Trouble>,
}

/// Holds one link, or the attempt to open it.
struct Slot<C> {
    client: Option<(C, LinkWatch)>,
    dialing: Option<Dialing<C>>,
}

type Dialing<C> = Shared<BoxFuture<'static, Result<C, DialError>>>;

/// The failures since the last success.
#[derive(Default)]
struct Trouble {
    failures: u32,
    /// When the next attempt is due, and how the last one failed.
    last: Option<(Instant, Arc<DialError>)>,
}

impl<C: Client> Peer<C> {
    /// Creates a peer with `links` empty slots.
    pub(super) fn new(
        settings: Arc<PoolSettings>,
        links: usize,
        addresses: &[Address],
        minion: Option<MinionId>,
    ) -> Peer<C> {
        let slot = || {
            Mutex::new(Slot {
                client: None,
                dialing: None,
            })
        };
        Peer {
            settings,
            addresses: addresses.to_vec(),
            minion,
            slots: (0..links).map(|_| slot()).collect(),
            trouble: Mutex::default(),
        }
    }

    /// Returns the expected minion id, if any.
    pub(super) fn minion(&self) -> Option<MinionId> {
        self.minion
    }

    /// Returns the client in slot `at`, dialing if needed.
    pub(super) async fn client(self: &Arc<Self>, at: usize) -> Result<C, DialError> {
        let dialing = {
            let mut slot = self.slots[at].lock();
            if let Some((client, watch)) = &slot.client {
                if watch.is_open() {
                    return Ok(client.clone());
                }
                slot.client = None;
            }
            match &slot.dialing {
                Some(dialing) => dialing.clone(),
                None => {
                    self.due()?;
                    let attempt = tokio::spawn(self.clone().open(at));
                    let dialing = async { attempt.await.unwrap_or(Err(DialError::Stopped)) };
                    let dialing = dialing.boxed().shared();
                    slot.dialing = Some(dialing.clone());
                    dialing
                }
            }
        };
        dialing.await
    }

    /// Drops the clients of closed links.
    pub(super) fn drop_ended(&self) {
        for slot in &self.slots {
            let mut slot = slot.lock();
            if slot
                .client
                .as_ref()
                .is_some_and(|(_, watch)| !watch.is_open())
            {
                slot.client = None;
            }
        }
    }

    /// Opens a link and stores it in slot `at`.
    async fn open(self: Arc<Self>, at: usize) -> Result<C, DialError> {
        let dialed = self.dial().await;
        let mut slot = self.slots[at].lock();
        slot.dialing = None;
        match dialed {
            Ok(dialed) => {
                let watch = dialed.link.watch();
                let client = C::over(dialed.link);
                slot.client = Some((client.clone(), watch));
                *self.trouble.lock() = Trouble::default();
                Ok(client)
            }
            Err(error) => {
                self.failed(&error);
                Err(error)
            }
        }
    }

    fn due(&self) -> Result<(), DialError> {
        let trouble = self.trouble.lock();
        let now = Instant::now();
        match &trouble.last {
            Some((next, last)) if *next > now => Err(DialError::BackingOff {
                wait: *next - now,
                last: last.clone(),
            }),
            _ => Ok(()),
        }
    }

    fn failed(&self, error: &DialError) {
        let mut salt = DefaultHasher::new();
        (self.settings.seed, &self.addresses).hash(&mut salt);
        let mut trouble = self.trouble.lock();
        trouble.failures = trouble.failures.saturating_add(1);
        let backoff = Backoff {
            min: self.settings.backoff_min,
            max: self.settings.backoff_max,
        };
        let wait = backoff.wait(trouble.failures, salt.finish());
        trouble.last = Some((Instant::now() + wait, Arc::new(error.clone())));
    }

    /// Dials the addresses until one reaches the peer, local Unix sockets first. Each address gets
    /// an equal share of the remaining time.
    async fn dial(&self) -> Result<Dialed, DialError> {
        let greeting = Greeting {
            service: C::SERVICE,
            filesystem: (self.settings.filesystem)(),
        };
        let here = |address: &&Address| matches!(address, Address::Unix(_));
        let exists = |address: &&Address| matches!(address, Address::Unix(path) if path.exists());
        let local = self.addresses.iter().filter(exists);
        let remote = self.addresses.iter().filter(|address| !here(address));
        let order: Vec<_> = local.chain(remote).collect();
        let end = Instant::now() + self.settings.dial_timeout;
        let mut failed = match self.addresses.iter().find(here) {
            Some(socket) => DialError::NoSocket {
                address: socket.clone(),
            },
            None => DialError::NoAddress,
        };
        for (tried, address) in order.iter().enumerate() {
            let left = u32::try_from(order.len() - tried).unwrap_or(u32::MAX);
            let share = end.saturating_duration_since(Instant::now()) / left;
            match dial(address, &greeting, share)
                .await
                .and_then(|d| self.check_minion(d, address))
            {
                Ok(dialed) => return Ok(self.nearer(dialed, &greeting, end).await),
                Err(error) => failed = error,
            }
        }
        Err(failed)
    }

    /// Switches to the daemon's Unix socket if it is on this host, which halves the CPU cost.
    async fn nearer(&self, dialed: Dialed, greeting: &Greeting, end: Instant) -> Dialed {
        let socket = dialed.identity.socket.as_ref().map(PathBuf::from);
        let socket = socket.filter(|path| dialed.link.is_same_host() && path.exists());
        let Some(socket) = socket.map(Address::Unix) else {
            return dialed;
        };
        let left = end.saturating_duration_since(Instant::now());
        match dial(&socket, greeting, left).await {
            Ok(nearer) if nearer.identity == dialed.identity => nearer,
            // The socket belongs to another user, or the daemon is on another host with the same
            // address.
            _ => dialed,
        }
    }

    /// Rejects a peer that is not the expected minion.
    fn check_minion(&self, dialed: Dialed, address: &Address) -> Result<Dialed, DialError> {
        match self.minion {
            Some(expected) if dialed.identity.minion != Some(expected) => {
                Err(DialError::WrongMinion {
                    address: address.clone(),
                    expected,
                    found: dialed.identity.minion,
                })
            }
            _ => Ok(dialed),
        }
    }
}
