//! Tracks each open session's renewals, expiry and undelivered events.
//!
//! A session acknowledges events by polling for later ones. Event numbers begin with the leader's
//! epoch, so a number from an earlier epoch acknowledges nothing. An *inherited* session is one
//! that was opened under an earlier leader. A *dormant* session has been silent for a term. It
//! retains its leases and locks, but no other session waits for it.

use super::entry::SessionEntry;
use dfs_proto::{
    id::{COUNTER_BITS, InodeId, SessionId},
    session::Event,
    timing::{BRIEF_LEASE_EXPIRY, Timing},
};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    time::Duration,
};
use tokio::sync::watch;

/// Whether a session has acknowledged an event.
#[derive(Debug)]
pub enum Heard {
    /// The session has acknowledged the event, or has ended.
    Yes,
    /// The session's leases expired without an acknowledgement. It may still buffer writes.
    Silent,
    /// Pending: check again when the receiver changes, or at this time.
    NotYet(watch::Receiver<u64>, Duration),
}

/// The events to deliver to a session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventBatch {
    /// The number of the last event.
    pub last: u64,
    /// The events.
    pub events: Vec<Event>,
}

/// Counts of inherited sessions that have not finished reconnecting.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PendingSessions {
    /// Sessions that must still commit their writes.
    pub commit: usize,
    /// Sessions that must still invalidate their caches.
    pub confirm: usize,
}

/// One entry for each open session.
pub struct SessionTable {
    timing: Timing,
    session_table: HashMap<SessionId, SessionEntry>,
    /// Events are numbered from here.
    base: u64,
    /// The counts of pending inherited sessions.
    yet: watch::Sender<PendingSessions>,
    recalls: u64,
}

impl SessionTable {
    /// Creates an empty table for this epoch.
    pub fn of(epoch: u64, timing: Timing) -> SessionTable {
        SessionTable {
            timing,
            session_table: HashMap::new(),
            base: epoch << COUNTER_BITS,
            yet: watch::Sender::default(),
            recalls: 0,
        }
    }

    /// Adds a new session.
    pub fn open(&mut self, session: SessionId, now: Duration) {
        self.session_entry(session, now, true);
    }

    /// Adds an inherited session and asks it to invalidate its cache. It may have seen entries lost
    /// in a power cut, so it is served only after reporting its log position.
    pub fn keep(&mut self, session: SessionId, now: Duration) {
        self.session_entry(session, now, false);
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.forgets_at = entry.push(Event::ForgetAll);
        }
        self.count();
    }

    /// Counts the `outage` before the election as silence of an inherited session with short leases.
    /// It still gets a whole short lease, and half of the rest.
    pub(super) fn backdate(&mut self, session: SessionId, outage: Duration) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.waited = outage.min((self.timing.lease - self.timing.short_lease()) / 2);
        }
    }

    /// The effect of [`SessionTable::backdate`].
    pub(super) fn waited(&self, session: SessionId) -> Duration {
        self.session_table
            .get(&session)
            .map_or(Duration::ZERO, |entry| entry.waited)
    }

    /// Subscribes to the counts of pending inherited sessions. Ended sessions do not count.
    pub fn yet(&self) -> watch::Receiver<PendingSessions> {
        self.yet.subscribe()
    }

    /// The inherited sessions that have not invalidated their caches.
    pub fn are_unconfirmed(&self) -> Vec<SessionId> {
        let session_table = self.session_table.iter();
        let waits = session_table.filter(|(_, session_entry)| !session_entry.confirmed);
        waits.map(|(session, _)| *session).collect()
    }

    /// The inherited sessions that have not committed their writes.
    pub fn are_uncommitted(&self) -> Vec<SessionId> {
        let session_table = self
            .session_table
            .iter()
            .filter(|(_, session_entry)| !session_entry.committed);
        session_table.map(|(session, _)| *session).collect()
    }

    /// Records that another session writes to a file ahead of this session's uncommitted writes.
    pub fn overtake(&mut self, session: SessionId, inode: InodeId) {
        let session_entry = self.session_table.get_mut(&session);
        if let Some(session_entry) = session_entry.filter(|session_entry| !session_entry.committed)
        {
            session_entry.overtaken.insert(inode);
        }
    }

    /// Whether a session's pending writes to a file are older than another session's.
    pub fn is_overtaken(&self, session: SessionId, inode: InodeId) -> bool {
        let session_entry = self.session_table.get(&session);
        session_entry.is_some_and(|session_entry| {
            !session_entry.committed && session_entry.overtaken.contains(&inode)
        })
    }

    /// The number of the first event, which makes inherited sessions invalidate their caches.
    pub fn first(&self) -> u64 {
        self.base + 1
    }

    /// Whether a session has yet to commit what it wrote under an earlier leader.
    pub fn is_uncommitted(&self, session: SessionId) -> bool {
        let session_entry = self.session_table.get(&session);
        session_entry.is_some_and(|session_entry| !session_entry.committed)
    }

    /// Records that a session has committed all writes made before it received event `number`.
    pub fn committed(&mut self, session: SessionId, number: u64) {
        let session_entry = self.session_table.get_mut(&session);
        if let Some(session_entry) = session_entry.filter(|_| number > self.base) {
            session_entry.committed = true;
            self.count();
        }
    }

    fn count(&self) {
        let session_table = || self.session_table.values();
        let yet = PendingSessions {
            commit: session_table()
                .filter(|session_entry| !session_entry.committed)
                .count(),
            confirm: session_table()
                .filter(|session_entry| !session_entry.confirmed)
                .count(),
        };
        self.yet.send_replace(yet);
    }

    fn session_entry(&mut self, session: SessionId, now: Duration, confirmed: bool) {
        let last = watch::Sender::new(self.base);
        self.session_table.insert(
            session,
            SessionEntry {
                is_ending: false,
                has_short_leases: false,
                is_brief: false,
                checks_replies: false,
                renewed: now,
                waited: Duration::ZERO,
                dormant: false,
                may_have_lapsed: false,
                forgets_at: 0,
                awaited: None,
                known: watch::Sender::new(confirmed),
                committed: confirmed,
                overtaken: BTreeSet::new(),
                confirmed,
                events: VecDeque::new(),
                last,
                heard: watch::Sender::new(0),
            },
        );
    }

    /// Makes a session's requests wait until [`SessionTable::end`].
    pub fn begin_end(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.is_ending = true;
            entry.known.send_replace(false);
        }
    }

    /// Whether a session's end is proposed.
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.session_table
            .get(&session)
            .is_some_and(|entry| entry.is_ending)
    }

    /// Records that a session lapses, so no request waits for it any longer.
    pub fn note_lapse(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            (entry.may_have_lapsed, entry.awaited) = (true, None);
        }
    }

    /// Records that a logged lapse has voided a session's caches. Further lapses would keep it from catching up.
    pub fn note_voided(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.forgets_at = 0;
        }
    }

    /// Whether the tables may have a session as lapsed.
    pub fn may_have_lapsed(&self, session: SessionId) -> bool {
        self.session_table
            .get(&session)
            .is_some_and(|entry| entry.may_have_lapsed)
    }

    /// The sessions that may cache files without a lease that this leader would recall.
    pub fn absent(&self) -> Vec<SessionId> {
        self.select(|entry| entry.dormant || *entry.heard.borrow() < entry.forgets_at)
    }

    /// The number of a session's last `ForgetAll`, or 0.
    pub fn forgets_at(&self, session: SessionId) -> u64 {
        (self.session_table.get(&session)).map_or(0, |entry| entry.forgets_at)
    }

    /// The unacknowledged event that ends a session's write lease on a file, if any.
    pub fn unanswered_recall(&self, session: SessionId, inode: InodeId) -> Option<u64> {
        let events = &self.session_table.get(&session)?.events;
        let found = events.iter().find(|(_, event)| match event {
            Event::Share(shared, _) => *shared == inode,
            Event::Recall(recall) => recall.inode == inode && recall.writes.is_some(),
            other => *other == Event::ForgetAll,
        });
        found.map(|(number, _)| *number)
    }

    /// Whether an unacknowledged event after number `heard` makes a session commit one of these files.
    pub(super) fn is_recalled(&self, session: SessionId, files: &[InodeId], heard: u64) -> bool {
        let entry = self.session_table.get(&session);
        let mut events = entry.into_iter().flat_map(|entry| &entry.events);
        events.any(|(number, event)| match event {
            _ if *number <= heard => false,
            Event::Recall(recall) => files.contains(&recall.inode),
            other => *other == Event::ForgetAll,
        })
    }

    /// Records that a session has logged its use of short leases.
    pub fn shorten_leases(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.has_short_leases = true;
        }
    }

    /// Records that a session is brief.
    pub fn note_brief(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.is_brief = true;
        }
    }

    /// Whether a session has reported to this leader that it is brief.
    pub fn is_brief(&self, session: SessionId) -> bool {
        (self.session_table.get(&session)).is_some_and(|entry| entry.is_brief)
    }

    /// Records whether a session's process checks the replies to its queries.
    pub fn set_checks_replies(&mut self, session: SessionId, checks: bool) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.checks_replies = checks;
        }
    }

    /// Whether a session's queries need no confirmation of the leader.
    pub fn checks_replies(&self, session: SessionId) -> bool {
        let entry = self.session_table.get(&session);
        entry.is_some_and(|entry| entry.checks_replies)
    }

    /// Whether a session uses short leases.
    pub fn has_short_leases(&self, session: SessionId) -> bool {
        self.session_table
            .get(&session)
            .is_some_and(|entry| entry.has_short_leases)
    }

    /// Removes a session and wakes its event poll.
    pub fn end(&mut self, session: SessionId) {
        self.session_table.remove(&session);
        self.count();
    }

    /// Whether the session is open.
    pub fn is_open(&self, session: SessionId) -> bool {
        self.session_table.contains_key(&session)
    }

    /// Whether the session caches nothing from earlier epochs; `None` if it is not open.
    pub fn is_confirmed(&self, session: SessionId) -> Option<bool> {
        self.session_table
            .get(&session)
            .map(|session_entry| session_entry.confirmed)
    }

    /// Records that the session has reported a log position that the log contains.
    pub fn note_known(&self, session: SessionId) {
        if let Some(session_entry) = self.session_table.get(&session) {
            let is_known = !session_entry.is_ending;
            session_entry
                .known
                .send_if_modified(|known| std::mem::replace(known, is_known) != is_known);
        }
    }

    /// Returns a watch that turns true when the session reports its log position, and closes when it ends.
    pub fn watch_known(&self, session: SessionId) -> Option<watch::Receiver<bool>> {
        self.session_table
            .get(&session)
            .map(|session_entry| session_entry.known.subscribe())
    }

    /// All open sessions, in order.
    pub(super) fn all(&self) -> Vec<SessionId> {
        let mut all = Vec::from_iter(self.session_table.keys().copied());
        all.sort_unstable();
        all
    }

    /// The number of open sessions.
    pub fn len(&self) -> usize {
        self.session_table.len()
    }

    /// Whether no session is open.
    pub fn is_empty(&self) -> bool {
        self.session_table.is_empty()
    }

    /// Renews a session; `false` if it is not open.
    pub fn renew(&mut self, session: SessionId, now: Duration) -> bool {
        match self.session_table.get_mut(&session) {
            Some(session_entry) => {
                session_entry.waited = Duration::ZERO;
                session_entry.renewed = session_entry.renewed.max(now);
                true
            }
            None => false,
        }
    }

    /// The time since the session's last renewal.
    pub fn silence(&self, session: SessionId, now: Duration) -> Option<Duration> {
        self.session_table
            .get(&session)
            .map(|session_entry| now.saturating_sub(session_entry.renewed))
    }

    /// Gives every session that is awake a full term, after this leader has started or stalled.
    pub fn renew_all(&mut self, now: Duration) {
        for session_entry in self.session_table.values_mut().filter(|s| !s.dormant) {
            session_entry.renewed = session_entry.renewed.max(now);
            session_entry.awaited = session_entry.awaited.map(|(number, _)| (number, now));
        }
    }

    fn select(&self, is: impl Fn(&SessionEntry) -> bool) -> Vec<SessionId> {
        let found = self.session_table.iter().filter(|(_, entry)| is(entry));
        let mut found: Vec<SessionId> = found.map(|(session, _)| *session).collect();
        found.sort_unstable();
        found
    }

    /// The sessions that did not renew within their term, and are not yet dormant.
    pub fn expired(&self, now: Duration) -> Vec<SessionId> {
        self.select(|entry| {
            !entry.dormant && now.saturating_sub(entry.renewed) > self.timing.session
        })
    }

    /// Marks a session as dormant. It has been silent for at least a term before `now`.
    pub fn suspend(&mut self, session: SessionId, now: Duration) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            (entry.dormant, entry.renewed) = (
                true,
                entry.renewed.min(now.saturating_sub(self.timing.session)),
            );
        }
    }

    /// Ends a session's dormancy. Its read leases may have aged out, and its space grants are void.
    pub fn resume(&mut self, session: SessionId) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.dormant = false;
            entry.forgets_at = entry.push(Event::ForgetAll);
        }
    }

    /// Notes a request of a session. A dormant one is about to renew, and must not be fenced first.
    pub fn note_request(&mut self, session: SessionId, now: impl FnOnce() -> Duration) {
        if self.is_suspended(session) {
            self.renew(session, now());
        }
    }

    /// Whether a session is marked as dormant, even if its renewal has just arrived.
    pub fn is_suspended(&self, session: SessionId) -> bool {
        self.session_table.get(&session).is_some_and(|s| s.dormant)
    }

    /// Whether a session is dormant and still silent.
    pub fn is_dormant(&self, session: SessionId, now: Duration) -> bool {
        let entry = self.session_table.get(&session);
        entry.is_some_and(|entry| entry.is_dormant(self.timing, now))
    }

    /// The sessions that are dormant and still silent.
    pub fn dormant(&self, now: Duration) -> Vec<SessionId> {
        self.select(|entry| entry.is_dormant(self.timing, now))
    }

    /// Records that a request waits for a writer to acknowledge event `number`. Returns the writer's
    /// deadline, which a retry of the request does not extend.
    pub fn await_writer(&mut self, session: SessionId, number: u64, now: Duration) -> Duration {
        let Some(entry) = self.session_table.get_mut(&session) else {
            return now;
        };
        let earlier = entry.awaited_since().and(entry.awaited);
        let (_, since) = *entry.awaited.insert(earlier.unwrap_or((number, now)));
        since + self.timing.recall_awaited()
    }

    /// Starts the time of [`SessionTable::await_writer`] again, because the flush makes progress.
    pub fn note_progress(&mut self, session: SessionId, now: Duration) {
        if let Some(entry) = self.session_table.get_mut(&session) {
            entry.awaited = entry.awaited.map(|(number, _)| (number, now));
        }
    }

    /// The writers that have missed the deadline of [`SessionTable::await_writer`], and the sessions
    /// whose end a cancelled request has left unfinished.
    pub fn overdue(&self, now: Duration) -> Vec<SessionId> {
        self.select(|entry| {
            let is_late = |at| at + self.timing.recall_awaited() <= now;
            entry.is_ending || entry.awaited_since().is_some_and(is_late)
        })
    }

    /// Queues an event and returns its number, or `None` if the session is not open.
    pub fn send_event(&mut self, session: SessionId, event: Event) -> Option<u64> {
        let session_entry = self.session_table.get_mut(&session)?;
        self.recalls += u64::from(matches!(event, Event::Recall(_) | Event::Share(..)));
        Some(session_entry.push(event))
    }

    /// The number of lease recalls and downgrades queued so far.
    pub fn recalls(&self) -> u64 {
        self.recalls
    }

    /// Whether a session has acknowledged the event of this number.
    pub fn heard(&self, session: SessionId, number: u64, now: Duration) -> Heard {
        let lease = self.timing.lease - self.waited(session);
        self.heard_within(
            Timing {
                lease,
                ..self.timing
            },
            session,
            number,
            now,
        )
    }

    /// Like [`SessionTable::heard`], for an event that only invalidates caches.
    pub fn heard_by_reader(&self, session: SessionId, number: u64, now: Duration) -> Heard {
        match self.has_short_leases(session) {
            true => self.heard_within(self.timing.shortened(), session, number, now),
            false => self.heard(session, number, now),
        }
    }

    fn heard_within(
        &self,
        timing: Timing,
        session: SessionId,
        number: u64,
        now: Duration,
    ) -> Heard {
        let Some(session_entry) = self.session_table.get(&session) else {
            return Heard::Yes;
        };
        let until = match session_entry.is_brief {
            true => session_entry.renewed + BRIEF_LEASE_EXPIRY,
            false => session_entry.renewed + timing.lease_expiry(),
        };
        match (*session_entry.heard.borrow() >= number, now >= until) {
            (true, _) => Heard::Yes,
            (false, true) => Heard::Silent,
            (false, false) => Heard::NotYet(session_entry.heard.subscribe(), until),
        }
    }

    /// Queues an event for every session.
    pub fn broadcast(&mut self, event: &Event) {
        for session_entry in self.session_table.values_mut() {
            session_entry.push(event.clone());
        }
    }

    /// Makes all sessions drop their caches, because this leader may have forgotten leases and events.
    pub fn void_caches(&mut self) {
        // A client's next poll acknowledges the numbers of the forgotten events.
        const FORGOTTEN_MAX: u64 = 1 << 24;
        for entry in self.session_table.values_mut() {
            entry.last.send_modify(|last| *last += FORGOTTEN_MAX);
            entry.forgets_at = entry.push(Event::ForgetAll);
        }
    }

    /// Acknowledges events up to `after` and returns the later ones; `None` if the session is not
    /// open. An inherited session becomes confirmed when it acknowledges the invalidation.
    pub fn after(&mut self, session: SessionId, after: u64) -> Option<EventBatch> {
        let session_entry = self.session_table.get_mut(&session)?;
        let last = *session_entry.last.borrow();
        let after = after.clamp(self.base, last);
        while session_entry
            .events
            .pop_front_if(|(n, _)| *n <= after)
            .is_some()
        {}
        let sent = EventBatch {
            last,
            events: session_entry
                .events
                .iter()
                .map(|(_, event)| event.clone())
                .collect(),
        };
        session_entry.heard.send_if_modified(|heard| {
            let more = *heard < after;
            *heard = after.max(*heard);
            more
        });
        let confirms = after > self.base && !session_entry.confirmed;
        if confirms {
            session_entry.committed = true;
            session_entry.confirmed = true;
            self.count();
        }
        Some(sent)
    }

    /// Returns a watch of the last acknowledged event, which closes when the session ends.
    pub(super) fn watch_heard(&self, session: SessionId) -> Option<watch::Receiver<u64>> {
        (self.session_table.get(&session)).map(|entry| entry.heard.subscribe())
    }

    /// Returns a watch that changes with each new event, and closes when the session ends.
    pub fn watch(&self, session: SessionId) -> Option<watch::Receiver<u64>> {
        self.session_table
            .get(&session)
            .map(|session_entry| session_entry.last.subscribe())
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
