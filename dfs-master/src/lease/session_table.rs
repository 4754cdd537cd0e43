//! The seats of the sessions: renewals, expiry, and the events that each has yet to be told.
//!
//! A session acknowledges events by asking for those after them. Numbers begin with the boot of the
//! leader, so that a session which counts from before it acknowledges nothing.

use dfs_proto::{
    id::{COUNTER_BITS, InodeId, SessionId},
    session::Event,
};
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    time::Duration,
};
use tokio::sync::watch;

/// Time without a renewal after which a session is fenced.
pub const TERM: Duration = Duration::from_secs(30);
/// For so long after a renewal a session may use what was leased to it.
pub const LEASE_TERM: Duration = Duration::from_secs(8);
/// Clocks of two machines may differ by so much in that time.
const LEASE_SLACK: Duration = Duration::from_millis(500);
/// Events that wait for one session, at the most; beyond that it forgets everything instead.
const EVENTS_MAX: usize = 10_000;

struct SessionEntry {
    renewed: Duration,
    /// Whether the session has told this leader what it saw of the log, or has never seen one.
    known: watch::Sender<bool>,
    /// Whether it has committed what it wrote under an earlier leader.
    committed: bool,
    /// Files that others have begun to write to since, though it had not.
    overtaken: BTreeSet<InodeId>,
    /// Whether it has, besides, forgotten what an earlier leader leased to it.
    confirmed: bool,
    /// With their numbers, oldest first.
    events: VecDeque<(u64, Event)>,
    last: watch::Sender<u64>,
    /// The last event that it acknowledged.
    heard: watch::Sender<u64>,
}

/// Whether a session has acknowledged an event.
#[derive(Debug)]
pub enum Heard {
    /// It has, or it has ended.
    Yes,
    /// It has not, and may not use what it keeps any more. What it wrote it may have still.
    Silent,
    /// Not yet: look again when this changes, or at this moment.
    NotYet(watch::Receiver<u64>, Duration),
}

/// What a session is told.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Told {
    /// The number of the last event.
    pub last: u64,
    /// The events.
    pub events: Vec<Event>,
}

/// How many sessions from before this leader have yet to do what they were told.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Yet {
    /// To commit what they had written.
    pub commit: usize,
    /// And to forget what they keep.
    pub confirm: usize,
}

/// One seat for each session that is open.
pub struct SessionTable {
    session_table: HashMap<SessionId, SessionEntry>,
    /// Events are numbered from here.
    base: u64,
    /// What those from before this leader have yet to do.
    yet: watch::Sender<Yet>,
}

impl SessionTable {
    /// None yet, for the leader of this boot.
    pub fn of(epoch: u64) -> SessionTable {
        SessionTable {
            session_table: HashMap::new(),
            base: epoch << COUNTER_BITS,
            yet: watch::Sender::default(),
        }
    }

    /// A session begins.
    pub fn open(&mut self, session: SessionId, now: Duration) {
        self.session_entry(session, now, true);
    }

    /// A session is known from before this leader. It may have seen what a power cut took, and is not
    /// served before it has told that; and it keeps what it was leased, and is told to forget that.
    pub fn keep(&mut self, session: SessionId, now: Duration) {
        self.session_entry(session, now, false);
        self.tell(session, Event::ForgetAll);
        self.count();
    }

    /// How many sessions from before this leader are waited for; those that end are not.
    pub fn yet(&self) -> watch::Receiver<Yet> {
        self.yet.subscribe()
    }

    /// Which have not confirmed.
    pub fn are_unconfirmed(&self) -> Vec<SessionId> {
        let session_table = self.session_table.iter();
        let waits = session_table.filter(|(_, session_entry)| !session_entry.confirmed);
        waits.map(|(session, _)| *session).collect()
    }

    /// Which have not even committed what they wrote.
    pub fn are_uncommitted(&self) -> Vec<SessionId> {
        let session_table = self.session_table.iter().filter(|(_, session_entry)| !session_entry.committed);
        session_table.map(|(session, _)| *session).collect()
    }

    /// Others write to a file that a session from before had open, without what that wrote to it.
    pub fn overtake(&mut self, session: SessionId, inode: InodeId) {
        let session_entry = self.session_table.get_mut(&session);
        if let Some(session_entry) = session_entry.filter(|session_entry| !session_entry.committed) {
            session_entry.overtaken.insert(inode);
        }
    }

    /// Whether what a session commits to a file is older than what others have written there.
    pub fn is_overtaken(&self, session: SessionId, inode: InodeId) -> bool {
        let session_entry = self.session_table.get(&session);
        session_entry.is_some_and(|session_entry| !session_entry.committed && session_entry.overtaken.contains(&inode))
    }

    /// The number of the first event of all, by which those from before are told to forget.
    pub fn first(&self) -> u64 {
        self.base + 1
    }

    /// Whether a session has yet to commit what it wrote under an earlier leader.
    pub fn is_uncommitted(&self, session: SessionId) -> bool {
        let session_entry = self.session_table.get(&session);
        session_entry.is_some_and(|session_entry| !session_entry.committed)
    }

    /// A session has committed what it had written when it was told event `number`.
    pub fn committed(&mut self, session: SessionId, number: u64) {
        let session_entry = self.session_table.get_mut(&session);
        if let Some(session_entry) = session_entry.filter(|_| number > self.base) {
            session_entry.committed = true;
            self.count();
        }
    }

    fn count(&self) {
        let session_table = || self.session_table.values();
        let yet = Yet {
            commit: session_table().filter(|session_entry| !session_entry.committed).count(),
            confirm: session_table().filter(|session_entry| !session_entry.confirmed).count(),
        };
        self.yet.send_replace(yet);
    }

    fn session_entry(&mut self, session: SessionId, now: Duration, confirmed: bool) {
        let last = watch::Sender::new(self.base);
        self.session_table.insert(
            session,
            SessionEntry {
                renewed: now,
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

    /// A session has ended; who hangs for its events is woken.
    pub fn end(&mut self, session: SessionId) {
        self.session_table.remove(&session);
        self.count();
    }

    /// Whether it is open.
    pub fn is_open(&self, session: SessionId) -> bool {
        self.session_table.contains_key(&session)
    }

    /// Whether it keeps nothing from before this leader; `None` if it is not open.
    pub fn is_confirmed(&self, session: SessionId) -> Option<bool> {
        self.session_table.get(&session).map(|session_entry| session_entry.confirmed)
    }

    /// It has told what it saw, and the log has it.
    pub fn note_known(&self, session: SessionId) {
        if let Some(session_entry) = self.session_table.get(&session) {
            session_entry.known
                .send_if_modified(|known| !std::mem::replace(known, true));
        }
    }

    /// Becomes true when the session has told what it saw, and closes when it ends.
    pub fn acquaintance(&self, session: SessionId) -> Option<watch::Receiver<bool>> {
        self.session_table.get(&session).map(|session_entry| session_entry.known.subscribe())
    }

    /// How many are open.
    pub fn len(&self) -> usize {
        self.session_table.len()
    }

    /// Whether none is open.
    pub fn is_empty(&self) -> bool {
        self.session_table.is_empty()
    }

    /// A sign of life; `false` if there is no such session.
    pub fn renew(&mut self, session: SessionId, now: Duration) -> bool {
        match self.session_table.get_mut(&session) {
            Some(session_entry) => {
                session_entry.renewed = session_entry.renewed.max(now);
                true
            }
            None => false,
        }
    }

    /// How long ago it was renewed.
    pub fn silence(&self, session: SessionId, now: Duration) -> Option<Duration> {
        self.session_table
            .get(&session)
            .map(|session_entry| now.saturating_sub(session_entry.renewed))
    }

    /// Everyone gets a full term from now on: this leader is new, or did not listen for a while.
    pub fn renew_all(&mut self, now: Duration) {
        for session_entry in self.session_table.values_mut() {
            session_entry.renewed = session_entry.renewed.max(now);
        }
    }

    /// Those that did not renew within their term.
    pub fn expired(&self, now: Duration) -> Vec<SessionId> {
        let late = self
            .session_table
            .iter()
            .filter(|(_, s)| now.saturating_sub(s.renewed) > TERM);
        let mut late: Vec<SessionId> = late.map(|(session, _)| *session).collect();
        late.sort_unstable();
        late
    }

    /// Tells one session; the number of the event, if there is such a session.
    pub fn tell(&mut self, session: SessionId, event: Event) -> Option<u64> {
        self.session_table.get_mut(&session).map(|session_entry| session_entry.push(event))
    }

    /// Whether a session has acknowledged the event of this number.
    pub fn heard(&self, session: SessionId, number: u64, now: Duration) -> Heard {
        let Some(session_entry) = self.session_table.get(&session) else {
            return Heard::Yes;
        };
        let until = session_entry.renewed + LEASE_TERM + LEASE_SLACK;
        match (*session_entry.heard.borrow() >= number, now >= until) {
            (true, _) => Heard::Yes,
            (false, true) => Heard::Silent,
            (false, false) => Heard::NotYet(session_entry.heard.subscribe(), until),
        }
    }

    /// Tells all of them.
    pub fn tell_all(&mut self, event: &Event) {
        for session_entry in self.session_table.values_mut() {
            session_entry.push(event.clone());
        }
    }

    /// What happened after event `after`, which acknowledges everything up to it; `None` if there
    /// is no such session. A session from before this leader is confirmed when it has forgotten
    /// what it was told to forget.
    pub fn after(&mut self, session: SessionId, after: u64) -> Option<Told> {
        let session_entry = self.session_table.get_mut(&session)?;
        let last = *session_entry.last.borrow();
        let after = after.clamp(self.base, last);
        while session_entry.events.pop_front_if(|(n, _)| *n <= after).is_some() {}
        let told = Told {
            last,
            events: session_entry.events.iter().map(|(_, event)| event.clone()).collect(),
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
        Some(told)
    }

    /// Changes when there is something new to tell, or closes when the session ends.
    pub fn watch(&self, session: SessionId) -> Option<watch::Receiver<u64>> {
        self.session_table.get(&session).map(|session_entry| session_entry.last.subscribe())
    }
}

impl SessionEntry {
    fn push(&mut self, event: Event) -> u64 {
        let number = *self.last.borrow() + 1;
        if self.events.len() >= EVENTS_MAX {
            self.events.clear();
            self.events.push_back((number, Event::ForgetAll));
        }
        // Of the rosters only the newest matters.
        if let (Event::Roster(_), Some((_, Event::Roster(_)))) = (&event, self.events.back()) {
            self.events.pop_back();
        }
        self.events.push_back((number, event));
        self.last.send_replace(number);
        number
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::id::BlockId;

    const SESSION: SessionId = SessionId(5);

    #[test]
    fn sessions_expire_after_a_term_without_renewal() {
        let at = Duration::from_secs;
        let mut session_table = SessionTable::of(0);
        session_table.open(SESSION, at(10));
        assert!(session_table.expired(at(40)).is_empty());
        assert_eq!(session_table.expired(at(41)), [SESSION]);
        assert!(session_table.renew(SESSION, at(41)));
        assert!(session_table.expired(at(71)).is_empty());
        assert_eq!(session_table.is_confirmed(SESSION), Some(true));
        session_table.keep(SESSION, at(71));
        session_table.renew_all(at(100));
        assert!(session_table.expired(at(130)).is_empty());
        session_table.end(SESSION);
        assert!(!session_table.renew(SESSION, at(131)) && !session_table.is_open(SESSION));
    }

    #[test]
    fn events_are_told_until_they_are_acknowledged() {
        let mut session_table = SessionTable::of(0);
        session_table.open(SESSION, Duration::ZERO);
        let soon = |n| Event::SealSoon(BlockId(n));
        session_table.tell(SESSION, soon(1));
        session_table.tell_all(&soon(2));
        let all = Told {
            last: 2,
            events: vec![soon(1), soon(2)],
        };
        assert_eq!(session_table.after(SESSION, 0), Some(all.clone()));
        assert_eq!(session_table.after(SESSION, 0), Some(all));
        assert_eq!(
            session_table.after(SESSION, 1),
            Some(Told {
                last: 2,
                events: vec![soon(2)]
            })
        );
        assert_eq!(
            session_table.after(SESSION, 2),
            Some(Told {
                last: 2,
                events: vec![]
            })
        );
        session_table.tell(SESSION, Event::Roster(Vec::new()));
        session_table.tell(SESSION, Event::Roster(Vec::new()));
        let told = session_table.after(SESSION, 2).expect("there");
        assert_eq!((told.last, told.events.len()), (4, 1));
    }

    #[test]
    fn a_session_of_an_earlier_leader_is_served_when_it_has_forgotten() {
        let mut session_table = SessionTable::of(2);
        let base = 2 << COUNTER_BITS;
        session_table.keep(SESSION, Duration::ZERO);
        let of = |commit, confirm| Yet { commit, confirm };
        let mut waiting = session_table.yet();
        assert_eq!(*waiting.borrow_and_update(), of(1, 1));
        for before in [0, 70, 1 << COUNTER_BITS | 9] {
            let told = session_table.after(SESSION, before).expect("there");
            assert_eq!((told.last, told.events), (base + 1, vec![Event::ForgetAll]));
            assert_eq!(session_table.is_confirmed(SESSION), Some(false));
        }
        session_table.committed(SESSION, 70);
        assert!(session_table.is_uncommitted(SESSION), "that was another leader");
        session_table.overtake(SESSION, InodeId(5));
        assert!(
            session_table.is_overtaken(SESSION, InodeId(5)) && !session_table.is_overtaken(SESSION, InodeId(6))
        );
        session_table.committed(SESSION, base + 1);
        assert!(!session_table.is_uncommitted(SESSION) && !session_table.is_overtaken(SESSION, InodeId(5)));
        assert_eq!(*waiting.borrow_and_update(), of(0, 1));
        let told = session_table.after(SESSION, base + 1).expect("there");
        assert_eq!((told.last, told.events.len()), (base + 1, 0));
        assert_eq!(session_table.is_confirmed(SESSION), Some(true));
        assert_eq!(*waiting.borrow_and_update(), of(0, 0));
    }

    #[test]
    fn who_was_told_is_waited_for_until_it_has_forgotten_or_may_not_use_what_it_has() {
        let at = Duration::from_secs;
        let mut session_table = SessionTable::of(0);
        session_table.open(SESSION, at(10));
        let told = session_table
            .tell(SESSION, Event::SealSoon(BlockId(1)))
            .expect("there");
        let Heard::NotYet(_, until) = session_table.heard(SESSION, told, at(12)) else {
            panic!("nothing was acknowledged");
        };
        assert_eq!(until, at(18) + LEASE_SLACK);
        assert!(matches!(session_table.heard(SESSION, told, until), Heard::Silent));
        session_table.renew(SESSION, at(13));
        assert!(matches!(
            session_table.heard(SESSION, told, until),
            Heard::NotYet(..)
        ));
        session_table.after(SESSION, told);
        assert!(matches!(session_table.heard(SESSION, told, at(14)), Heard::Yes));
        let next = session_table.tell(SESSION, Event::ForgetAll).expect("there");
        session_table.end(SESSION);
        assert!(matches!(session_table.heard(SESSION, next, at(14)), Heard::Yes));
    }

    #[test]
    fn an_endless_queue_becomes_one_forget() {
        let mut session_table = SessionTable::of(0);
        session_table.open(SESSION, Duration::ZERO);
        for n in 0..=(EVENTS_MAX as u64) {
            session_table.tell(SESSION, Event::SealSoon(BlockId(n)));
        }
        let told = session_table.after(SESSION, 0).expect("there");
        assert_eq!(told.events.len(), 2);
        assert_eq!(told.events[0], Event::ForgetAll);
    }
}
