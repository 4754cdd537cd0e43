//! The other masters: their latest states, the addresses at which they answer, and the links.

use dfs_host::clock::Clock;
use dfs_proto::{
    id::FilesystemId,
    service::{ConsensusClient, MemberState},
    wire::{Address, DialError, Keyring, Pool, PoolSettings},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// A master that has answered within this time counts as running.
pub const ANSWERS_FOR: Duration = Duration::from_millis(2500);
/// Maximum masters remembered. The longest-silent one is dropped first.
const PEERS_MAX: usize = 64;
/// The time in which a slow sync loses half of its weight. A busy disk is fast between its bursts.
const SLOW_SYNC_HALF_LIFE: Duration = Duration::from_secs(15);

/// The latest contact with another master.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its state.
    pub state: MemberState,
    /// The time of that state.
    pub heard: Duration,
    /// Its wall clock minus this master's, in nanoseconds.
    pub clock_lead: i128,
    /// Its own address, with the host from which it has called in place of a wildcard.
    pub claimed: Option<String>,
    /// The time of its last answer to this master.
    pub answered_at: Option<Duration>,
    /// The time of the last answer at each address that this master has dialed.
    answered: BTreeMap<String, Duration>,
    /// [`Peer::slowest_sync`] at the time of the state.
    slowest_sync: Duration,
}

impl Peer {
    /// The longest sync that it has reported, with less weight the older that is.
    pub fn slowest_sync(&self, now: Duration) -> Duration {
        let age = now.saturating_sub(self.heard);
        let halvings = age.div_duration_f64(SLOW_SYNC_HALF_LIFE);
        self.slowest_sync.mul_f64((-halvings).exp2())
    }

    /// Whether it runs and is reachable.
    pub fn answers(&self, now: Duration) -> bool {
        self.answered.values().any(|at| now < *at + ANSWERS_FOR)
    }

    /// Whether it answers at this address.
    pub fn answers_at(&self, address: &str, now: Duration) -> bool {
        self.answered
            .get(address)
            .is_some_and(|at| now < *at + ANSWERS_FOR)
    }

    /// A working address: one that its settings name, else the `recorded` one, else any.
    pub fn address<'a>(&'a self, recorded: Option<&'a str>, now: Duration) -> Option<&'a str> {
        let preferred = [
            Some(&*self.state.record.address),
            recorded,
            self.claimed.as_deref(),
        ];
        let others = self.answered.keys().map(String::as_str);
        let mut all = preferred.into_iter().flatten().chain(others);
        all.find(|address| self.answers_at(address, now))
    }
}

/// The way in which a state has arrived.
#[derive(Debug)]
pub enum Contact {
    /// As the answer of this address.
    Answer(String),
    /// With a call; see [`Peer::claimed`].
    Call(String),
}

/// This master's name in its group, and its knowledge of the other masters.
pub struct Peers {
    /// This master's member id.
    pub member: u32,
    /// A random number of this process.
    pub process: u64,
    /// Notified when a master appears, or first answers at an address.
    pub news: Notify,
    lineage: AtomicU64,
    clock: Arc<dyn Clock>,
    known: Mutex<BTreeMap<u32, Peer>>,
    /// Small calls use the control link, and entries and images the bulk link.
    pool: Pool<ConsensusClient>,
    streams: AtomicU64,
}

impl Peers {
    /// Knows no other master yet.
    pub fn new(
        filesystem: FilesystemId,
        (member, lineage): (u32, u64),
        keyring: Keyring,
        clock: Arc<dyn Clock>,
        process: u64,
    ) -> Peers {
        let settings = PoolSettings {
            bulk_links: 1,
            backoff_max: Duration::from_millis(200),
            seed: process,
            filesystem: Arc::new(move || Some(filesystem)),
            keyring,
            ..PoolSettings::default()
        };
        Peers {
            member,
            process,
            news: Notify::new(),
            lineage: lineage.into(),
            clock,
            known: Mutex::default(),
            pool: Pool::new(settings),
            streams: AtomicU64::new(0),
        }
    }

    /// The epoch of the last recovery, or 0.
    pub fn lineage(&self) -> u64 {
        self.lineage.load(Ordering::Relaxed)
    }

    /// Records a recovery that the tables show.
    pub fn raise_lineage(&self, lineage: u64) {
        self.lineage.fetch_max(lineage, Ordering::Relaxed);
    }

    /// The monotonic time.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The masters of this lineage that this process has heard, by member id.
    pub fn all(&self) -> BTreeMap<u32, Peer> {
        self.known.lock().clone()
    }

    /// The states of the masters that answer.
    pub fn answering<T>(&self, of: impl Fn(&MemberState) -> T) -> Vec<T> {
        let (now, known) = (self.clock.monotonic(), self.known.lock());
        let answering = known.values().filter(|peer| peer.answers(now));
        answering.map(|peer| of(&peer.state)).collect()
    }

    /// Records a state. Returns false for a clone of a master that still answers (M8).
    pub fn note(&self, state: MemberState, contact: Contact) -> bool {
        let (now, mut known) = (self.clock.monotonic(), self.known.lock());
        if let Some(other) = known.get(&state.member)
            && other.state.process != state.process
        {
            let succeeds = matches!(&contact, Contact::Answer(at) if other.answers_at(at, now));
            if other.answers(now) && !succeeds {
                return false;
            }
            known.remove(&state.member);
        }
        let oldest = known.iter().min_by_key(|(_, peer)| peer.heard);
        if let Some(oldest) = oldest
            .map(|(id, _)| *id)
            .filter(|_| known.len() > PEERS_MAX)
        {
            known.remove(&oldest);
        }
        let clock_lead = state.now.as_nanos() - self.clock.wall().as_nanos();
        let peer = known.entry(state.member).or_insert_with(|| Peer {
            state: state.clone(),
            heard: now,
            clock_lead,
            claimed: None,
            answered_at: None,
            answered: BTreeMap::new(),
            slowest_sync: Duration::ZERO,
        });
        let sync = Duration::from_micros(state.sync_us);
        peer.slowest_sync = peer.slowest_sync(now).max(sync);
        (peer.state, peer.heard) = (state, now);
        // A delayed message is no sign of a wrong clock.
        peer.clock_lead = match clock_lead.abs() < peer.clock_lead.abs() {
            true => clock_lead,
            false => peer.clock_lead + (clock_lead - peer.clock_lead) / 8,
        };
        let is_news = match contact {
            Contact::Answer(address) => {
                peer.answered_at = Some(now);
                peer.answered.insert(address, now).is_none()
            }
            Contact::Call(claimed) => peer.claimed.replace(claimed).is_none(),
        };
        if is_news {
            self.news.notify_waiters();
        }
        true
    }

    /// Whether another process with this member id answers, so that the sender is a clone (M8).
    pub(super) fn is_clone(&self, member: u32, process: u64) -> bool {
        let (now, known) = (self.clock.monotonic(), self.known.lock());
        let other = |peer: &Peer| peer.state.process != process && peer.answers(now);
        known.get(&member).is_some_and(other)
    }

    /// The address to dial for a member. It is looked up for each call (G8).
    pub fn address(&self, member: u32, recorded: &str) -> String {
        let (now, known) = (self.clock.monotonic(), self.known.lock());
        let working = known
            .get(&member)
            .and_then(|peer| peer.address(Some(recorded), now));
        working.unwrap_or(recorded).to_owned()
    }

    /// The link for small calls.
    pub async fn link(&self, address: &str) -> Result<ConsensusClient, DialError> {
        self.pool.control(&parsed(address)).await
    }

    /// The link for entries and images.
    pub(super) async fn bulk_link(&self, address: &str) -> Result<ConsensusClient, DialError> {
        self.pool.bulk(&parsed(address), 0).await
    }

    /// Records that an address has not answered, and replaces its links.
    pub fn miss(&self, address: &str) {
        for peer in self.known.lock().values_mut() {
            peer.answered.remove(address);
        }
        self.pool.reset(&parsed(address));
    }

    pub(super) fn next_stream(&self) -> u64 {
        self.streams.fetch_add(1, Ordering::Relaxed)
    }
}

fn parsed(address: &str) -> Vec<Address> {
    address.parse().into_iter().collect()
}
