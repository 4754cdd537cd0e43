//! The pooled links to one peer, with their dial attempts and backoff state.
//!
//! Each attempt runs as its own task. It survives cancelled callers, and concurrent callers share
//! it. A caller soon turns to another peer, but the attempt continues: a distant peer needs seconds.

use crate::{
    id::{FilesystemId, MinionId},
    wire::{
        client::Client,
        dial::{Dialed, dial_as},
        dial_error::DialError,
        handshake::{Greeting, ServiceKind},
        keyring::Keyring,
        transport::{Address, LinkWatch},
    },
};
use backon::{BackoffBuilder, ExponentialBuilder};
use dfs_trust::{Credentials, IdentityId};
use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, Shared},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
    time::Duration,
};
use tokio::time::{Instant, timeout};

/// The configuration of a pool.
#[derive(Clone)]
pub struct PoolSettings {
    /// Links for bulk data to each peer; at least one is opened.
    pub bulk_links: usize,
    /// Time for which a caller waits for a new link, and in which all addresses of a peer are dialed.
    pub dial_wait: Duration,
    /// Time to open a link to one address, handshake included.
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
    /// Our identity. The pool replaces its links when the credentials change.
    pub keyring: Keyring,
}

impl Default for PoolSettings {
    fn default() -> PoolSettings {
        PoolSettings {
            bulk_links: 2,
            dial_wait: Duration::from_secs(1),
            dial_timeout: Duration::from_secs(10),
            // Reconnects to a restarted daemon within a second.
            backoff_min: Duration::from_millis(50),
            backoff_max: Duration::from_secs(1),
            idle: Duration::from_secs(60),
            peers_max: 1024,
            seed: 0,
            filesystem: Arc::new(|| None),
            keyring: Keyring::default(),
        }
    }
}

/// One peer of a pool.
pub(super) struct Peer<C> {
    settings: Arc<PoolSettings>,
    addresses: Vec<Address>,
    expected: Expected,
    slots: Vec<Mutex<Slot<C>>>,
    trouble: Mutex<Trouble>,
}

/// Holds one link, or the attempt to open it.
struct Slot<C> {
    client: Option<(C, Standing)>,
    dialing: Option<Dialing<C>>,
}

/// The facts that decide whether a link may take further calls.
struct Standing {
    watch: LinkWatch,
    /// Our credentials when the link was dialed.
    credentials: Option<Arc<Credentials>>,
    plain: bool,
}

impl Standing {
    /// An outdated link still completes its calls in flight.
    fn is_current(&self, keyring: &Keyring) -> bool {
        let forbidden = self.plain && self.credentials.is_some() && !keyring.allows_plain();
        self.watch.is_open() && self.credentials == keyring.credentials() && !forbidden
    }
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
        expected: Expected,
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
            expected,
            slots: (0..links).map(|_| slot()).collect(),
            trouble: Mutex::default(),
        }
    }

    pub(super) fn expected(&self) -> Expected {
        self.expected
    }

    /// Returns the client in slot `at`, dialing if needed.
    pub(super) async fn client(self: &Arc<Self>, at: usize) -> Result<C, DialError> {
        let dialing = {
            let mut slot = self.slots[at].lock();
            if let Some((client, standing)) = &slot.client {
                if standing.is_current(&self.settings.keyring) {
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
        let wait = self.settings.dial_wait;
        timeout(wait, dialing).await.unwrap_or_else(|_| {
            let port = self
                .addresses
                .iter()
                .rfind(|at| matches!(at, Address::Tcp(_)));
            Err(match port.or(self.addresses.last()).cloned() {
                Some(address) => DialError::TimedOut {
                    address,
                    timeout: wait,
                },
                None => DialError::NoAddress,
            })
        })
    }

    /// The progress of the control link, or of all bulk links.
    pub(super) fn progress(&self, of_bulk: bool) -> u64 {
        let (control, bulk) = self.slots.split_at(1);
        let of = |slot: &Mutex<Slot<C>>| Some(slot.lock().client.as_ref()?.1.watch.progress() + 1);
        let slots = if of_bulk { bulk } else { control };
        slots.iter().filter_map(of).sum()
    }

    /// Whether slot `at` has an open link.
    pub(super) fn is_open(&self, at: usize) -> bool {
        let client = &self.slots[at].lock().client;
        client
            .as_ref()
            .is_some_and(|(_, link)| link.watch.is_open())
    }

    /// Drops the clients of closed links. Returns whether there were any.
    pub(super) fn drop_ended(&self) -> bool {
        let mut any = false;
        for slot in &self.slots {
            let client = &mut slot.lock().client;
            any |= client.take_if(|(_, link)| !link.watch.is_open()).is_some();
        }
        any
    }

    /// Opens a link and stores it in slot `at`.
    async fn open(self: Arc<Self>, at: usize) -> Result<C, DialError> {
        let credentials = self.settings.keyring.credentials();
        let dialed = self.dial().await;
        let mut slot = self.slots[at].lock();
        slot.dialing = None;
        match dialed {
            Ok(dialed) => {
                let standing = Standing {
                    watch: dialed.link.watch(),
                    credentials,
                    plain: dialed.link.is_plain_tcp(),
                };
                let client = C::over(dialed.link);
                slot.client = Some((client.clone(), standing));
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
        // The jitter adds up to as much again, so that clients do not reconnect in lockstep.
        let waits = ExponentialBuilder::new()
            .with_min_delay(self.settings.backoff_min / 2)
            .with_max_delay(self.settings.backoff_max / 2)
            .with_max_times(trouble.failures.min(32) as usize)
            .with_jitter()
            .with_jitter_seed(salt.finish() ^ u64::from(trouble.failures));
        let wait = waits.build().last().unwrap_or_default();
        trouble.last = Some((Instant::now() + wait, Arc::new(error.clone())));
    }

    /// Dials the addresses until one reaches the peer, local Unix sockets first. The next address
    /// joins after a failure, or after an equal share of the caller's wait.
    async fn dial(&self) -> Result<Dialed, DialError> {
        let greeting = Greeting {
            service: C::SERVICE,
            filesystem: (self.settings.filesystem)(),
        };
        let here = |address: &&Address| matches!(address, Address::Unix(_));
        let exists = |address: &&Address| matches!(address, Address::Unix(path) if path.exists());
        let keyring = &self.settings.keyring;
        // A remote minion's socket path may exist here under any user's control. With an identity,
        // TLS first shows that the minion is on this host.
        let verifies = C::SERVICE == ServiceKind::Minion
            && keyring.principal().is_some()
            && self
                .addresses
                .iter()
                .any(|at| matches!(at, Address::Tcp(_)));
        let (first, later): (&[Address], &[Address]) = match verifies {
            true => (&[], &self.addresses),
            false => (&self.addresses, &[]),
        };
        let local = first.iter().filter(exists);
        let remote = self.addresses.iter().filter(|address| !here(address));
        let order: Vec<_> = local.chain(remote).collect();
        let PoolSettings {
            dial_wait,
            dial_timeout,
            ..
        } = *self.settings;
        let share = dial_wait / u32::try_from(order.len().max(1)).unwrap_or(u32::MAX);
        let mut failed = match self.addresses.iter().find(here) {
            Some(socket) => DialError::NoSocket {
                address: socket.clone(),
            },
            None => DialError::NoAddress,
        };
        let (mut untried, mut attempts) = (order.into_iter(), FuturesUnordered::new());
        loop {
            attempts.extend(untried.next().map(|address| async {
                let dialed = dial_as(keyring, address, &greeting, dial_timeout).await?;
                self.expected.check(dialed, address)
            }));
            match timeout(share, attempts.next()).await {
                // A master learns the address of another from their link.
                Ok(Some(Ok(dialed))) if C::SERVICE == ServiceKind::Consensus => return Ok(dialed),
                Ok(Some(Ok(dialed))) => {
                    return Ok(dialed.nearer(keyring, later, &greeting, dial_wait).await);
                }
                Ok(Some(Err(error))) => failed = error,
                Ok(None) => return Err(failed),
                Err(_) => {}
            }
        }
    }
}

/// The minion that must answer at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpectedMinion {
    /// The number that the peer must claim.
    pub minion: MinionId,
    /// The identity that the peer must have; `None` accepts any minion of the file system.
    pub identity: Option<IdentityId>,
}

impl From<MinionId> for ExpectedMinion {
    fn from(minion: MinionId) -> ExpectedMinion {
        (minion, None).into()
    }
}

impl From<(MinionId, Option<IdentityId>)> for ExpectedMinion {
    fn from((minion, identity): (MinionId, Option<IdentityId>)) -> ExpectedMinion {
        ExpectedMinion { minion, identity }
    }
}

/// The conditions on a peer beyond its role.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Expected {
    pub(super) minion: Option<MinionId>,
    pub(super) identity: Option<IdentityId>,
}

impl Expected {
    pub(super) fn minion(expected: impl Into<ExpectedMinion>) -> Expected {
        let ExpectedMinion { minion, identity } = expected.into();
        let minion = Some(minion);
        Expected { minion, identity }
    }

    /// Rejects another peer. A peer lacks an identity only where the policy allows that.
    pub(super) fn check(&self, dialed: Dialed, address: &Address) -> Result<Dialed, DialError> {
        let (address, found) = (address.clone(), dialed.welcome.minion);
        if let Some(expected) = self.minion.filter(|_| found != self.minion) {
            return Err(DialError::WrongMinion {
                address,
                expected,
                found,
            });
        }
        match (self.identity, dialed.peer) {
            (Some(expected), Some(found)) if found.id != expected => {
                Err(DialError::WrongIdentity {
                    address,
                    expected,
                    found,
                })
            }
            _ => Ok(dialed),
        }
    }
}
