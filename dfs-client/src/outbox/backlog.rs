//! [`Backlog`]: the late changes of a client, and the waits for them. It outlives sessions.
//!
//! An *interruption* begins a round, in which no earlier change may rely on its leases. The master
//! fences the requests in flight, the files' dirty data is collected, and the sender delivers it all.

use super::entry::{Entry, Places, Unsent, modified_by};
use crate::error::Error;
use dfs_host::journal::{Journal, Recorded};
use dfs_proto::{
    attr::Attr,
    change::Change,
    id::{InodeId, SessionId},
    name::Name,
    session::late::Place,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashSet, VecDeque},
    sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The time after which calls about other inodes stop waiting.
const STALL: Duration = Duration::from_secs(3);
/// The rounds whose lost locks are retained, for the calls that began before them.
const UNLOCKED_MAX: usize = 64;

/// The effect of a refused delivery on the calls that need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Stall {
    Waits,
    Fails(Error),
}

#[derive(Debug, Default)]
struct State {
    unsent: Unsent,
    /// The entries in the journal, and the places.
    records: (Vec<[Recorded; 2]>, Recorded),
    /// The saved changes of earlier clients. They follow this client's own, which are newer.
    adopted: Vec<Entry>,
    /// The inodes whose calls wait for the entries.
    affected: HashSet<InodeId>,
    /// The session that was interrupted first since the last collection.
    origin: Option<SessionId>,
    stalls_at: Option<Instant>,
    stall: Option<Stall>,
}

/// Lock order: after the window and the files.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    state: Mutex<State>,
    journal: Journal,
    /// The lost locks with the round that has learned of them, newest first. Lock order: after `state`.
    unlocked: Mutex<VecDeque<(u64, Unlocked)>>,
    /// The last round that has begun.
    begun: AtomicU64,
    /// The last round that the master has fenced.
    fenced: AtomicU64,
    /// The last round whose dirty data is collected.
    collected: AtomicU64,
    /// Counts the requests whose entries have left.
    deliveries: AtomicU64,
    has_entries: AtomicBool,
    /// Held while entries are on their way, and while a removal changes the inodes of their stamps.
    pub(crate) sending: tokio::sync::Mutex<()>,
    /// Whether writes pause, because stalled data is about to begin a round.
    pub(crate) is_imminent: watch::Sender<bool>,
    /// Counts the changes of the state.
    revision: watch::Sender<u64>,
}

impl Backlog {
    pub(crate) fn new(journal: Journal) -> Backlog {
        Backlog {
            journal,
            ..Backlog::default()
        }
    }

    pub(crate) fn round(&self) -> u64 {
        self.begun.load(SeqCst)
    }

    pub(crate) fn fenced(&self) -> u64 {
        self.fenced.load(SeqCst)
    }

    pub(crate) fn collected(&self) -> u64 {
        self.collected.load(SeqCst)
    }

    pub(crate) fn deliveries(&self) -> u64 {
        self.deliveries.load(SeqCst)
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.is_pending() && self.state.lock().stall.is_some()
    }

    pub(crate) fn is_interrupted(&self) -> bool {
        self.collected() < self.round()
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_interrupted() || self.has_entries.load(SeqCst)
    }

    pub(crate) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Returns a copy of all entries.
    pub(crate) fn unsent(&self) -> Unsent {
        let state = self.state.lock();
        let mut unsent = state.unsent.clone();
        unsent.entries.extend_from_slice(&state.adopted);
        unsent
    }

    fn update(&self, update: impl FnOnce(&mut State)) {
        update(&mut self.state.lock());
        self.revision.send_modify(|revision| *revision += 1);
    }

    fn append(&self, state: &mut State, entries: impl IntoIterator<Item = Entry>) {
        for entry in entries {
            state.affected.extend(entry.step.inodes());
            state.records.0.push(entry.record(&self.journal));
            state.unsent.entries.push(entry);
        }
        self.has_entries
            .store(!state.unsent.entries.is_empty(), SeqCst);
        state.stalls_at = Some(Instant::now() + STALL);
    }

    /// Begins a round with the deferred changes of a session.
    pub(crate) fn interrupt(&self, origin: SessionId, entries: impl IntoIterator<Item = Entry>) {
        self.update(|state| {
            if !self.is_pending() && state.adopted.is_empty() {
                *state = State::default();
            }
            self.begun.fetch_add(1, SeqCst);
            state.origin.get_or_insert(origin);
            self.append(state, entries);
        });
    }

    /// Queues saved changes for the next collection.
    pub(crate) fn adopt(&self, saved: Unsent) {
        self.update(|state| {
            state.adopted.extend(saved.entries);
            state.unsent.places.0.extend(saved.places.0);
        });
    }

    /// Records the places of the entries, and of these files.
    pub(crate) fn learn_places(
        &self,
        files: impl IntoIterator<Item = InodeId>,
        known: impl Fn(InodeId) -> Option<Place>,
    ) {
        let mut state = self.state.lock();
        let inodes = state.unsent.inodes().into_iter().chain(files);
        state.unsent.places.learn(inodes, known);
        state.records.1 = self.journal.write::<Places>(&state.unsent.places);
    }

    pub(crate) fn note_fenced(&self, round: u64) {
        self.update(|state| {
            self.fenced.fetch_max(round, SeqCst);
            state.stalls_at = Some(Instant::now() + STALL);
        });
    }

    /// Records the locks that were lost before the fence of this round.
    pub(crate) fn note_unlocked(&self, round: u64, unlocked: Unlocked) {
        let mut all = self.unlocked.lock();
        all.push_front((round, unlocked));
        all.truncate(UNLOCKED_MAX);
    }

    /// A file whose locks were lost since `round`, if a change of that round relies on them.
    pub(crate) fn unlocked_under(&self, round: u64, change: &Change) -> Option<InodeId> {
        let all = self.unlocked.lock();
        let (_, unlocked) = all
            .iter()
            .find(|(at, unlocked)| *at > round && unlocked.covers(change))?;
        unlocked.inodes.first().copied()
    }

    /// Whether an entry must be set aside.
    pub(crate) fn has_void(&self) -> bool {
        let state = self.state.lock();
        state.unsent.entries.iter().any(|entry| entry.step.is_void)
    }

    /// Completes a round with the dirty data of the `open` files.
    pub(crate) fn collect(&self, round: u64, writes: Vec<Entry>, open: &BTreeSet<InodeId>) {
        self.update(|state| {
            let (origin, adopted) = (state.origin.take(), std::mem::take(&mut state.adopted));
            self.append(
                state,
                writes.into_iter().map(|entry| Entry {
                    origin: origin.unwrap_or(entry.origin),
                    ..entry
                }),
            );
            let all = self.unlocked.lock();
            for (_, unlocked) in all.iter().filter(|(at, _)| *at > self.collected()) {
                let selected = unlocked.select(&state.unsent.entries, open);
                self.void(state, |at, _| selected[at]);
            }
            self.append(state, adopted);
            self.collected.fetch_max(round, SeqCst);
        });
    }

    fn void(&self, state: &mut State, is_void: impl Fn(usize, &Entry) -> bool) {
        let entries = state.unsent.entries.iter_mut().zip(&mut state.records.0);
        for (at, (entry, record)) in entries.enumerate() {
            if is_void(at, entry) {
                entry.step.is_void = true;
                *record = entry.record(&self.journal);
            }
        }
    }

    /// Removes the first `count` entries. If newer work had some `set_aside`, so is the rest of their session.
    pub(crate) fn remove(&self, count: usize, set_aside: Option<SessionId>) {
        self.update(|state| {
            self.deliveries.fetch_add(1, SeqCst);
            state.unsent.entries.drain(..count);
            state.stall = None;
            state.records.0.drain(..count);
            self.void(state, |_, entry| Some(entry.origin) == set_aside);
            let left = state.unsent.inodes();
            state.affected.retain(|inode| left.contains(inode));
            self.append(state, []);
        });
    }

    /// Records the outcome of a refused delivery.
    pub(crate) fn note_stall(&self, stall: Stall) {
        if self.state.lock().stall.as_ref() != Some(&stall) {
            self.update(|state| state.stall = Some(stall));
        }
    }

    /// The error of the calls that need the delivery, unless they wait for it.
    pub(crate) fn refusal(&self) -> Option<Error> {
        match &self.state.lock().stall {
            Some(Stall::Fails(error)) => Some(error.clone()),
            _ => None,
        }
    }

    /// Returns that error once there is one, and the call `is_concerned`.
    pub(crate) async fn until_refused(&self, is_concerned: impl Fn(&Backlog) -> bool) -> Error {
        loop {
            self.until(|backlog| backlog.refusal().is_some() && is_concerned(backlog))
                .await;
            if let Some(error) = self.refusal() {
                return error;
            }
        }
    }

    /// Reads the entries, if they are complete and their delivery is stalled.
    pub(crate) fn stalled<T>(&self, read: impl FnOnce(&Unsent) -> Option<T>) -> Option<T> {
        let state = self.is_pending().then(|| self.state.lock())?;
        (state.stall.is_some() && !self.is_interrupted()).then(|| read(&state.unsent))?
    }

    /// Waits until [`Backlog::stalled`] has a result.
    pub(crate) async fn until_stalled<T>(&self, read: impl Fn(&Unsent) -> Option<T>) -> T {
        let mut revisions = self.revision.subscribe();
        loop {
            if let Some(result) = self.stalled(&read) {
                return result;
            }
            // The wait cannot fail, because `self` holds the sender.
            let _ = revisions.changed().await;
        }
    }

    /// Waits until the delivery is stalled with a change of this inode.
    pub(crate) async fn until_stalled_with(&self, inode: InodeId) {
        self.until(|backlog| backlog.is_stalled() && backlog.affects(inode))
            .await;
    }

    /// Appends the entry of `make` to stalled entries. Returns whether it did. The caller locks the window.
    pub(crate) fn extend(&self, make: impl FnOnce(&Unsent) -> Option<Entry>) -> bool {
        let mut state = self.state.lock();
        let is_stalled = state.stall.is_some() && self.is_pending() && !self.is_interrupted();
        let Some(entry) = is_stalled.then(|| make(&state.unsent)).flatten() else {
            return false;
        };
        // Calls about other inodes have stopped waiting, and must not begin again.
        let stalls_at = state.stalls_at;
        self.append(&mut state, [entry]);
        state.stalls_at = stalls_at;
        drop(state);
        self.update(|_| {});
        true
    }

    /// Whether the delivery is stalled, and the inode or its entry `name` [is known](Unsent::shows) without it.
    pub(crate) fn shows(&self, inode: InodeId, name: Option<&Name>) -> bool {
        self.stalled(|unsent| Some(unsent.shows(inode, name))) == Some(true)
    }

    /// Whether the master's answer for this name is outdated, and so is a cached one.
    pub(crate) fn hides(&self, directory: InodeId, name: &Name) -> bool {
        self.affects(directory) && !self.state.lock().unsent.shows(directory, Some(name))
    }

    /// See [`Unsent::moves`].
    pub(crate) fn moves(&self, inode: InodeId) -> bool {
        self.state.lock().unsent.moves(inode)
    }

    /// See [`Unsent::overlay`].
    pub(crate) fn overlay(&self, attr: &mut Attr) {
        if self.affects(attr.inode) {
            self.state.lock().unsent.overlay(attr);
        }
    }

    /// See [`Unsent::may_lie_below`].
    pub(crate) fn may_lie_below(&self, directory: InodeId) -> bool {
        self.state.lock().unsent.may_lie_below(directory)
    }

    /// See [`Unsent::rebase`]. The caller holds [`Backlog::sending`].
    pub(crate) fn rebase(&self, before: &Attr, after: &Attr) {
        let state = &mut *self.state.lock();
        for at in state.unsent.rebase(before, after) {
            state.records.0[at] = state.unsent.entries[at].record(&self.journal);
        }
    }

    /// Drops the changes of files that have neither a name nor a handle. The caller holds [`Backlog::sending`].
    pub(crate) fn drop_removed(&self, is_open: impl Fn(&InodeId) -> bool) {
        let mut gone = self.state.lock().unsent.removed();
        gone.retain(|inode| !is_open(inode));
        if !gone.is_empty() {
            self.drop_entries(|entry| gone.contains(&entry.step.subject));
        }
    }

    /// Drops these entries without their delivery. The caller holds [`Backlog::sending`].
    pub(crate) fn drop_entries(&self, is_dropped: impl Fn(&Entry) -> bool) {
        self.update(|state| {
            let all = state
                .unsent
                .entries
                .drain(..)
                .zip(state.records.0.drain(..));
            let left = all.filter(|(entry, _)| !is_dropped(entry));
            (state.unsent.entries, state.records.0) = left.unzip();
            let left = state.unsent.inodes();
            state.affected.retain(|inode| left.contains(inode));
            self.has_entries
                .store(!state.unsent.entries.is_empty(), SeqCst);
        });
    }

    /// Waits until a condition of the backlog holds.
    pub(crate) async fn until(&self, holds: impl Fn(&Backlog) -> bool) {
        let mut revisions = self.revision.subscribe();
        while !holds(self) && revisions.changed().await.is_ok() {}
    }

    /// Whether calls about this inode wait.
    pub(crate) fn affects(&self, inode: InodeId) -> bool {
        self.is_pending() && self.state.lock().affected.contains(&inode)
    }

    /// The inodes whose calls wait after the next collection.
    pub(crate) fn blocked(&self) -> HashSet<InodeId> {
        let state = self.state.lock();
        state
            .adopted
            .iter()
            .flat_map(|entry| entry.step.inodes())
            .chain(state.affected.clone())
            .collect()
    }

    /// Waits until all entries are delivered. A stalled backlog delays only calls about its own inodes,
    /// so that the mount can still read, and delete files to make space.
    pub(crate) async fn until_clear_for(&self, inodes: &[InodeId]) {
        loop {
            self.until(|backlog| {
                backlog.fenced() == backlog.round()
                    && !inodes.iter().any(|inode| backlog.affects(*inode))
            })
            .await;
            let stalls_at = self.state.lock().stalls_at;
            let Some(at) = stalls_at.filter(|at| self.is_pending() && Instant::now() < *at) else {
                return;
            };
            let _ = timeout_at(at, self.until(|backlog| !backlog.is_pending())).await;
        }
    }
}

/// The files whose locks another client has taken, or that have ended with their session.
#[derive(Debug, Default)]
pub(crate) struct Unlocked {
    /// The files, and their journals.
    pub(crate) inodes: BTreeSet<InodeId>,
    /// The names that their journals have or would have.
    pub(crate) names: Vec<(InodeId, Name)>,
}

impl Unlocked {
    /// Whether a change relies on the locks. A plain open does not.
    pub(super) fn covers(&self, change: &Change) -> bool {
        match change {
            Change::Make { parent, name, .. }
            | Change::Unlink { parent, name }
            | Change::Remove { parent, name, .. } => self.names.contains(&(*parent, name.clone())),
            Change::Unlock { inode, .. } => self.inodes.contains(inode),
            Change::Open { truncate, .. } if !truncate => false,
            _ => modified_by(change)
                .iter()
                .any(|inode| self.inodes.contains(inode)),
        }
    }

    /// Selects the covered entries, and those that follow them. The writes to other `open` files are
    /// exempt, because no program can rely on their order.
    pub(crate) fn select(&self, entries: &[Entry], open: &BTreeSet<InodeId>) -> Vec<bool> {
        let is_covered = |entry: &Entry| self.covers(&entry.step.deferred.change);
        let covered = entries.iter().filter(|entry| is_covered(entry));
        let since = covered.map(|entry| entry.step.since).min();
        let mut tainted = BTreeSet::new();
        let is_selected = |entry: &Entry| {
            let step = &entry.step;
            let is_exempt = matches!(step.deferred.change, Change::Commit { .. })
                && open.contains(&step.subject);
            let is_selected = is_covered(entry)
                || step.inodes().any(|inode| tainted.contains(&inode))
                || !is_exempt && since.is_some_and(|since| step.deferred.time >= since);
            if is_selected {
                tainted.extend(step.inodes());
            }
            is_selected
        };
        entries.iter().map(is_selected).collect()
    }
}
