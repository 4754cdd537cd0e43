//! The other masters: their latest states, the addresses at which they answer, and the links.

use super::{
    arrears::{Arrears, KEEPS_UP_WITHIN, LAG_MAX},
    history::History,
};
use dfs_host::clock::Clock;
use dfs_proto::{
    id::FilesystemId,
    service::{ConsensusClient, MemberState, PeerReport},
    wire::{Address, DialError, Keyring, Pool, PoolSettings},
};
use parking_lot::Mutex;
use std::sync::atomic::AtomicBool;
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

/// A process is a clone if its original still answers this long after its first call.
const CLONE_PROOF: Duration = Duration::from_secs(1);

/// The latest contact with another master.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its state.
    pub state: MemberState,
    /// Its report.
    pub report: PeerReport,
    /// Whether it has compared the mark of this process with its history.
    pub has_compared: bool,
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

/// A process that has used the member id of another one.
struct Double {
    member: u32,
    address: String,
    first: Duration,
    last: Duration,
    /// Whether both have run at once. Otherwise the master may just have restarted.
    is_clone: bool,
}

/// This master's name in its group, and its knowledge of the other masters.
pub struct Peers {
    /// This master's member id.
    pub member: u32,
    /// A random number of this process.
    pub process: u64,
    /// Notified when a master appears, or first answers at an address.
    pub news: Notify,
    /// The committed history.
    pub history: Mutex<History>,
    /// Whether this master leaves the next election to the other voters (M17).
    pub abstains: AtomicBool,
    /// See [`PeerReport::is_clone`]. Such a master neither votes nor takes entries.
    pub is_copy: AtomicBool,
    /// Locked last.
    pub(super) arrears: Mutex<Arrears>,
    /// By process. Locked after `known`.
    doubles: Mutex<BTreeMap<u64, Double>>,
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
            history: Mutex::new(History::of(lineage)),
            abstains: AtomicBool::new(false),
            is_copy: AtomicBool::new(false),
            arrears: Mutex::default(),
            doubles: Mutex::default(),
            clock,
            known: Mutex::default(),
            pool: Pool::new(settings),
            streams: AtomicU64::new(0),
        }
    }

    /// The epoch of the last recovery, or 0.
    pub fn lineage(&self) -> u64 {
        self.history.lock().lineage
    }

    /// Records a recovery that the tables show.
    pub fn raise_lineage(&self, lineage: u64) {
        let mut history = self.history.lock();
        history.lineage = history.lineage.max(lineage);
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

    /// Whether a process stands for its member (M8). The one that answers at the `recorded` address
    /// does. A clone that has run beside its original does not, even while the original is off.
    fn is_original(
        &self,
        known: Option<&Peer>,
        (state, peer_report): (&MemberState, &PeerReport),
        contact: &Contact,
        recorded: Option<&str>,
    ) -> bool {
        let (now, mut doubles) = (self.now(), self.doubles.lock());
        let other = known.filter(|peer| peer.state.process != state.process && peer.answers(now));
        let is_own = state.member == self.member;
        let is_in_place = matches!(contact, Contact::Answer(at) if recorded == Some(at) || other.is_some_and(|other| other.answers_at(at, now)));
        let is_clone =
            peer_report.is_clone || doubles.get(&state.process).is_some_and(|one| one.is_clone);
        if !is_own && (is_in_place || other.is_none() && !is_clone) {
            doubles.remove(&state.process);
            return true;
        }
        if doubles.len() >= PEERS_MAX {
            doubles.pop_first();
        }
        let (Contact::Answer(address) | Contact::Call(address)) = contact;
        let double = doubles.entry(state.process).or_insert_with(|| Double {
            member: state.member,
            address: address.clone(),
            first: now,
            last: now,
            is_clone: is_own,
        });
        double.last = now;
        double.is_clone |= is_clone
            || other.and_then(|other| other.answered_at) > Some(double.first + CLONE_PROOF);
        false
    }

    /// The member ids and addresses of the clones that have called `within` this time.
    pub fn clones(&self, within: Duration) -> Vec<(u32, String)> {
        let (now, doubles) = (self.now(), self.doubles.lock());
        let running = doubles
            .values()
            .filter(|one| one.is_clone && now < one.last + within);
        running
            .map(|one| (one.member, one.address.clone()))
            .collect()
    }

    /// Records a state. Returns false for a clone.
    pub fn note(
        &self,
        (mut state, peer_report): (MemberState, PeerReport),
        contact: Contact,
        recorded: Option<&str>,
    ) -> bool {
        let (now, mut known) = (self.clock.monotonic(), self.known.lock());
        let report = (&state, &peer_report);
        if !self.is_original(known.get(&state.member), report, &contact, recorded) {
            return false;
        }
        known.retain(|id, peer| *id != state.member || peer.state.process == state.process);
        if let Contact::Answer(address) = &contact {
            for (_, former) in known.iter_mut().filter(|(id, _)| **id != state.member) {
                former.answered.remove(address);
            }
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
            report: PeerReport::default(),
            has_compared: false,
            heard: now,
            clock_lead,
            claimed: None,
            answered_at: None,
            answered: BTreeMap::new(),
            slowest_sync: Duration::ZERO,
        });
        let sync = Duration::from_micros(state.sync_us);
        peer.slowest_sync = peer.slowest_sync(now).max(sync);
        if state.digests.is_empty() {
            state.digests = std::mem::take(&mut peer.state.digests);
        }
        peer.has_compared |= peer_report.compared.contains(&self.process);
        (peer.state, peer.report, peer.heard) = (state, peer_report, now);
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

    /// Records the progress of a master of the same history, and the last entry that this one has applied.
    pub fn note_progress(&self, state: &MemberState, applied: u64) {
        let (now, mut arrears) = (self.now(), self.arrears.lock());
        arrears.note_commit(now, applied.max(state.epoch.map_or(0, |_| state.applied)));
        arrears.note_report(now, state.member, state.applied.min(state.synced));
    }

    /// Says why a member does not keep up, as the predicate of a sentence (M19). `matched` is the
    /// last entry that it has acknowledged to this master.
    pub fn behind(&self, state: &MemberState, matched: u64) -> Option<String> {
        let heard = self.known.lock().get(&state.member).map(|peer| peer.heard);
        let synced = state.synced.max(matched);
        // The first state of a process predates the replay of its log.
        let replays = Duration::from_millis(state.up_ms) < KEEPS_UP_WITHIN
            && synced.saturating_sub(state.applied) <= LAG_MAX;
        let reached = if replays {
            synced
        } else {
            synced.min(state.applied)
        };
        self.arrears
            .lock()
            .describe(state.member, reached, heard.unwrap_or_else(|| self.now()))
    }

    /// Describes the image that this master is sending to a member.
    pub fn transfer(&self, member: u32) -> Option<String> {
        let mut arrears = self.arrears.lock();
        arrears.of(member).image?;
        let reached = arrears.of(member).reached;
        arrears.describe(member, reached, self.now())
    }

    /// A number that changes while bytes reach a member, or while it works off its backlog. With
    /// `counts_answers`, each of its answers changes the number too.
    pub(super) fn progress(&self, member: u32, address: &str, counts_answers: bool) -> u64 {
        let work = self.known.lock().get(&member).map_or(0, |peer| {
            let answered = peer
                .answered_at
                .filter(|_| counts_answers)
                .unwrap_or_default();
            peer.state.applied.wrapping_add(answered.as_secs())
        });
        work.wrapping_add(self.pool.progress(&parsed(address), true))
    }

    /// Whether the sender is a clone, or another process with its member id answers (M8).
    pub(super) fn is_clone(&self, member: u32, process: u64) -> bool {
        let (now, known) = (self.clock.monotonic(), self.known.lock());
        let other = |peer: &Peer| peer.state.process != process && peer.answers(now);
        known.get(&member).is_some_and(other)
            || self
                .doubles
                .lock()
                .get(&process)
                .is_some_and(|one| one.is_clone)
    }

    /// Whether a master may change this one's log: both have compared their histories, and found no
    /// fork (M16). A log without a mark has nothing to compare.
    pub fn shares_history(&self, member: u32, process: u64) -> bool {
        let has_compared = self
            .known
            .lock()
            .get(&member)
            .is_some_and(|peer| peer.state.process == process && peer.has_compared);
        let history = self.history.lock();
        history.fork().is_none() && (has_compared || history.mark().is_none())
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
