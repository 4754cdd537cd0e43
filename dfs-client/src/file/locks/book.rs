//! The lock table of an open file, and its delegation from the master to this client. Pure.
//!
//! Normally the master decides every lock. It delegates a file's locks if no other client holds or
//! wants any. The delegation lasts as long as the write lease that it came with. Meanwhile locking
//! is local, and the client hands the held locks back at the end. The table therefore tracks locks
//! at all times.

mod records;

use crate::record::{Fact, FileJournal};
use dfs_host::journal::Recorded;
use dfs_proto::{
    change::KEPT_LOCKS_MAX,
    extent::FileRange,
    id::SessionId,
    session::{
        LockKind, LockWish,
        locks::{self, Span, conflict},
    },
};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
struct Owner {
    /// The handles through which the owner requested locks.
    handles: BTreeSet<u64>,
    /// Whether the owner may hold locks.
    holds: bool,
    /// The locked ranges; unreliable if `blurred`.
    spans: Vec<Span>,
    /// The owner had concurrent requests at the master, whose order is unknown.
    blurred: bool,
    /// Requests in flight to the master.
    asking: u32,
    /// Whether all of the owner's locks are being released.
    leaving: bool,
    /// The handles and ranges in the journal.
    records: Vec<(Fact, Recorded)>,
}

/// The side that decides a file's locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Authority {
    #[default]
    Master,
    /// This client. If `moved`, the master's copy is out of date.
    Here { moved: bool },
    /// The locks are being handed back to the master.
    HandingOver,
}

/// The outcome of a request to the master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Outcome {
    Done,
    Refused,
    /// No reply arrived.
    Unknown,
}

/// Whether a request may go to the master.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Begun {
    /// The request is allowed and counted as in flight.
    Yes,
    /// The owner's locks are being released. The kernel reuses owner ids, so this may be a
    /// different owner.
    Leaving,
    /// The locks are delegated to this client.
    KeptHere,
}

/// The lock owners of a file and their ranges.
#[derive(Debug, Default)]
pub(super) struct Book {
    pub(super) journal: Option<(FileJournal, SessionId)>,
    owners: BTreeMap<u64, Owner>,
    /// Handles that an application may have closed, although they are not released yet.
    pub(super) maybe_closed: BTreeSet<u64>,
    authority: Authority,
    /// Calls that wait for a lock at the master.
    pub(super) waiting: u32,
    /// Counts the times that the master has taken the file's locks.
    pub(super) losses: u64,
    /// A request got no reply and may still take effect.
    lost_track: bool,
}

impl Book {
    /// The process that took an owner's first lock, or 0.
    pub(super) fn pid_of(&self, owner: u64) -> u32 {
        let first = self
            .owners
            .get(&owner)
            .and_then(|entry| entry.spans.first());
        first.map_or(0, |span| span.pid)
    }

    /// Whether an owner may hold locks.
    pub(super) fn has(&self, owner: u64) -> bool {
        self.owners.get(&owner).is_some_and(|entry| entry.holds)
    }

    /// Whether any owner may hold locks.
    pub(super) fn any(&self) -> bool {
        self.owners.values().any(|entry| entry.holds)
    }

    /// Whether the locks are delegated to this client.
    pub(super) fn is_kept(&self) -> bool {
        matches!(self.authority, Authority::Here { .. })
    }

    /// Whether an owner holds an exclusive lock on any part of `range`.
    pub(super) fn is_exclusive(&self, owner: u64, range: FileRange) -> bool {
        let spans = self
            .owners
            .get(&owner)
            .into_iter()
            .flat_map(|entry| &entry.spans);
        (spans.filter(|span| span.kind == LockKind::Exclusive))
            .any(|span| !span.range.overlap(range).is_empty())
    }

    /// Whether the master has confirmed the end of every lock.
    pub(super) fn is_released(&self) -> bool {
        self.owners.is_empty() && !self.lost_track && self.authority == Authority::Master
    }

    /// Whether any owner's locks are still being released.
    pub(super) fn leaving(&self) -> bool {
        self.owners.values().any(|entry| entry.leaving)
    }

    /// Whether any lock may belong to a closed handle.
    pub(super) fn any_maybe_closed(&self) -> bool {
        let mut owners = self.owners.values();
        owners.any(|entry| entry.holds && !entry.handles.is_disjoint(&self.maybe_closed))
    }

    /// Whether a pending release of a handle other than `handle` may unlock `owner`.
    pub(super) fn may_be_released(&self, owner: u64, handle: u64) -> bool {
        self.owners.get(&owner).is_some_and(|entry| {
            let mut closed = entry.handles.intersection(&self.maybe_closed);
            entry.holds && closed.any(|other| *other != handle)
        })
    }

    /// Whether a pending release may remove the first lock that conflicts with `wish`.
    pub(super) fn conflict_may_end(&self, wish: &LockWish, handle: u64) -> bool {
        self.first_conflict(wish).is_some_and(|(owner, _)| {
            self.owners[&owner].leaving || self.may_be_released(owner, handle)
        })
    }

    /// Locks locally and returns whether there was no conflict. Returns `None` if the master must
    /// decide.
    pub(super) fn lock_here(&mut self, handle: u64, wish: &LockWish) -> Option<bool> {
        let Authority::Here { .. } = self.authority else {
            return None;
        };
        if self.first_conflict(wish).is_some() {
            return Some(false);
        }
        let entry = self.owners.entry(wish.owner).or_default();
        if entry.leaving {
            return None;
        }
        let mut spans = entry.spans.clone();
        locks::lock(&mut spans, wish);
        let more = spans.len().saturating_sub(entry.spans.len());
        if self.ranges() + more > KEPT_LOCKS_MAX {
            self.tidy(wish.owner);
            return None;
        }
        let entry = self.owners.entry(wish.owner).or_default();
        entry.spans = spans;
        entry.holds = true;
        entry.handles.insert(handle);
        self.authority = Authority::Here { moved: true };
        self.record(wish.owner, |_| {});
        Some(true)
    }

    /// Unlocks locally. Returns `None` if the master must do it.
    pub(super) fn unlock_here(&mut self, owner: u64, range: FileRange) -> Option<()> {
        let Authority::Here { .. } = self.authority else {
            return None;
        };
        let Some(entry) = self.owners.get_mut(&owner) else {
            return Some(());
        };
        let before = entry.spans.len();
        let mut spans = entry.spans.clone();
        locks::unlock(&mut spans, range);
        let more = spans.len().saturating_sub(before);
        if more > 0 && self.ranges() + more > KEPT_LOCKS_MAX {
            return None;
        }
        let entry = self.owners.entry(owner).or_default();
        entry.spans = spans;
        entry.holds = !entry.spans.is_empty();
        self.authority = Authority::Here { moved: true };
        self.tidy(owner);
        Some(())
    }

    /// Returns another owner's lock that conflicts with `wish`. The outer `None` means no
    /// delegation.
    pub(super) fn test_here(&self, wish: &LockWish) -> Option<Option<(u64, Span)>> {
        matches!(self.authority, Authority::Here { .. }).then(|| self.first_conflict(wish))
    }

    /// Returns an owner's first lock that overlaps `range`.
    pub(super) fn first_of(&self, owner: u64, range: FileRange) -> Option<Span> {
        let spans = self.owners.get(&owner)?.spans.iter().copied();
        spans
            .filter(|span| !span.range.overlap(range).is_empty())
            .min_by_key(|span| span.range.start)
    }

    fn first_conflict(&self, wish: &LockWish) -> Option<(u64, Span)> {
        let others = self.owners.iter().filter(|(one, _)| **one != wish.owner);
        let spans = others.flat_map(|(one, entry)| entry.spans.iter().map(|span| (*one, *span)));
        spans
            .filter(|(_, span)| conflict((span.range, span.kind), (wish.range, wish.kind)))
            .min_by_key(|(_, span)| span.range.start)
    }

    fn ranges(&self) -> usize {
        self.owners.values().map(|entry| entry.spans.len()).sum()
    }

    /// Starts a request to the master: a lock through `handle`, or an unlock for `None`.
    pub(super) fn begin(&mut self, owner: u64, handle: Option<u64>) -> Begun {
        if self.authority != Authority::Master {
            return Begun::KeptHere;
        }
        let entry = self.owners.entry(owner).or_default();
        if handle.is_some() && entry.leaving {
            return Begun::Leaving;
        }
        entry.blurred |= entry.asking > 0;
        entry.asking += 1;
        entry.handles.extend(handle);
        Begun::Yes
    }

    /// Records the outcome of a lock request.
    pub(super) fn tried(&mut self, wish: &LockWish, outcome: Outcome) {
        let lock = |entry: &mut Owner| {
            entry.holds = true;
            locks::lock(&mut entry.spans, wish);
        };
        self.answered(wish.owner, outcome, lock);
    }

    /// Records the outcome of an unlock request.
    pub(super) fn unlocked(&mut self, owner: u64, range: FileRange, outcome: Outcome) {
        self.answered(owner, outcome, |entry| {
            locks::unlock(&mut entry.spans, range);
        });
    }

    fn answered(&mut self, owner: u64, outcome: Outcome, done: impl FnOnce(&mut Owner)) {
        let Some(entry) = self.owners.get_mut(&owner) else {
            return;
        };
        entry.asking -= 1;
        match outcome {
            Outcome::Done => done(entry),
            Outcome::Refused => {}
            Outcome::Unknown => {
                entry.holds = true;
                self.lost_track = true;
            }
        }
        self.tidy(owner);
    }

    /// Like [`Book::leave`], unless the owner's number is in use through another handle.
    pub(super) fn leave_if_only(&mut self, owner: u64, handle: u64) -> bool {
        let is_alone = |entry: &Owner| entry.handles.iter().all(|one| *one == handle);
        self.owners.get(&owner).is_some_and(is_alone) && self.leave(owner)
    }

    /// Starts releasing all locks of an owner. Returns `false` if it has none, or a release is in
    /// progress.
    pub(super) fn leave(&mut self, owner: u64) -> bool {
        match self.owners.get_mut(&owner) {
            Some(entry) if entry.holds && !entry.leaving => {
                entry.leaving = true;
                // A crash in between must leave no range without its handle.
                while entry.records.pop().is_some() {}
                true
            }
            _ => false,
        }
    }

    /// Starts the release for the owners that locked through a closed handle, and returns them.
    pub(super) fn leave_with(&mut self, handle: u64) -> Vec<u64> {
        self.maybe_closed.remove(&handle);
        let through = |(owner, entry): (&u64, &Owner)| {
            let leaves = entry.handles.contains(&handle);
            leaves.then_some(*owner)
        };
        let owners: Vec<u64> = self.owners.iter().filter_map(through).collect();
        owners.into_iter().filter(|o| self.leave(*o)).collect()
    }

    /// Records that an owner's locks are released.
    pub(super) fn left(&mut self, owner: u64) {
        if let Some(entry) = self.owners.get_mut(&owner) {
            entry.leaving = false;
            entry.holds = false;
            entry.blurred = entry.asking > 0;
            entry.spans.clear();
            self.tidy(owner);
        }
    }

    /// Records that an owner's release has an unknown outcome.
    pub(super) fn stay(&mut self, owner: u64) {
        if let Some(entry) = self.owners.get_mut(&owner) {
            entry.leaving = false;
        }
    }

    fn tidy(&mut self, owner: u64) {
        let gone = |entry: &Owner| !entry.holds && !entry.leaving && entry.asking == 0;
        if self.owners.get(&owner).is_some_and(gone) {
            self.owners.remove(&owner);
        }
        self.record(owner, |_| {});
    }

    /// Whether locks were taken or released here that the master does not know.
    pub(super) fn has_moved(&self) -> bool {
        matches!(
            self.authority,
            Authority::Here { moved: true } | Authority::HandingOver
        )
    }

    /// Accepts a delegation, provided that the held locks are known exactly.
    pub(super) fn keep(&mut self) {
        let known = |entry: &Owner| entry.asking == 0 && !entry.blurred && !entry.leaving;
        let all = self.owners.values().all(known) && !self.lost_track && self.waiting == 0;
        if all && self.authority == Authority::Master && self.ranges() <= KEPT_LOCKS_MAX {
            self.authority = Authority::Here { moved: false };
        }
    }

    /// Ends the delegation. Returns the held locks if the master needs them before any other
    /// request. The caller sends them, then calls [`Book::note_handed_over`].
    pub(super) fn hand_over(&mut self) -> Option<Vec<LockWish>> {
        match self.authority {
            Authority::Master => None,
            Authority::Here { moved: false } => {
                self.authority = Authority::Master;
                None
            }
            Authority::Here { moved: true } | Authority::HandingOver => {
                self.authority = Authority::HandingOver;
                Some(self.wishes())
            }
        }
    }

    /// Records that the master has the locks, or that they ended with the session.
    pub(super) fn note_handed_over(&mut self) {
        self.authority = Authority::Master;
    }

    fn wishes(&self) -> Vec<LockWish> {
        let owners = self.owners.iter();
        let wishes = owners.flat_map(|(owner, entry)| {
            entry.spans.iter().map(|span| LockWish {
                owner: *owner,
                range: span.range,
                kind: span.kind,
                pid: span.pid,
            })
        });
        wishes.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::session::LockKind::{self, Exclusive, Shared};

    fn wish(owner: u64, start: u64, end: u64, kind: LockKind) -> LockWish {
        LockWish {
            owner,
            range: FileRange { start, end },
            kind,
            pid: 1,
        }
    }

    fn lock(book: &mut Book, owner: u64, handle: u64) {
        assert_eq!(book.begin(owner, Some(handle)), Begun::Yes);
        book.tried(&wish(owner, owner, owner + 1, Exclusive), Outcome::Done);
    }

    #[test]
    fn a_refused_owner_leaves_no_entry() {
        let mut book = Book::default();
        let wish = wish(1, 0, 10, Shared);
        assert_eq!(book.begin(1, Some(10)), Begun::Yes);
        book.tried(&wish, Outcome::Refused);
        assert!(book.owners.is_empty());
        assert!(!book.leave(1));
        assert_eq!(book.begin(1, Some(10)), Begun::Yes);
        assert_eq!(book.begin(1, Some(10)), Begun::Yes);
        book.tried(&wish, Outcome::Done);
        book.tried(&wish, Outcome::Refused);
        assert!(book.leave(1), "one of two attempts was granted");
    }

    #[test]
    fn closing_a_handle_releases_the_owners_that_locked_through_it() {
        let mut book = Book::default();
        for (owner, handle) in [(1, 10), (1, 11), (2, 11), (3, 12)] {
            lock(&mut book, owner, handle);
        }
        assert_eq!(book.leave_with(11), [1, 2]);
        assert!(book.leave_with(10).is_empty(), "it is leaving already");
        // The kernel may reuse the owner id before the unlock completes.
        assert_eq!(book.begin(1, Some(13)), Begun::Leaving);
        book.left(1);
        assert_eq!(book.begin(1, Some(13)), Begun::Yes);
    }

    #[test]
    fn delegated_locks_are_handed_back_to_the_master() {
        let mut book = Book::default();
        lock(&mut book, 1, 10);
        assert_eq!(book.lock_here(10, &wish(1, 5, 6, Shared)), None, "not yet");
        book.keep();
        assert_eq!(book.begin(2, Some(11)), Begun::KeptHere);
        assert_eq!(book.lock_here(11, &wish(2, 1, 3, Shared)), Some(false));
        assert_eq!(book.lock_here(11, &wish(2, 5, 9, Shared)), Some(true));
        assert_eq!(book.lock_here(10, &wish(1, 6, 7, Shared)), Some(true));
        let before = book.test_here(&wish(1, 0, 9, Exclusive)).expect("here");
        assert_eq!(before.expect("in the way").0, 2);
        assert_eq!(
            book.unlock_here(1, FileRange { start: 0, end: 2 }),
            Some(())
        );
        let all = vec![wish(1, 6, 7, Shared), wish(2, 5, 9, Shared)];
        assert_eq!(book.hand_over(), Some(all.clone()));
        assert_eq!(book.lock_here(10, &wish(1, 20, 21, Shared)), None);
        assert_eq!(book.unlock_here(1, FileRange { start: 0, end: 9 }), None);
        assert_eq!(
            book.begin(1, Some(10)),
            Begun::KeptHere,
            "the handover is pending"
        );
        assert_eq!(book.hand_over(), Some(all), "again, if it was not answered");
        book.note_handed_over();
        assert_eq!(book.hand_over(), None);
        assert_eq!(book.begin(1, Some(10)), Begun::Yes);
    }

    #[test]
    fn unchanged_locks_need_no_handover() {
        let mut book = Book::default();
        lock(&mut book, 1, 10);
        book.keep();
        assert_eq!(book.hand_over(), None);
        assert_eq!(book.begin(1, None), Begun::Yes);
    }

    #[test]
    fn delegation_requires_exactly_known_locks() {
        let kept = |book: &mut Book| {
            book.keep();
            book.authority != Authority::Master
        };
        let mut book = Book::default();
        lock(&mut book, 1, 10);
        book.waiting = 1;
        assert!(!kept(&mut book), "a local unlock would not wake the waiter");
        book.waiting = 0;
        book.begin(1, None);
        book.begin(1, Some(10));
        book.unlocked(1, FileRange { start: 1, end: 2 }, Outcome::Done);
        assert!(!kept(&mut book), "one is under way");
        book.tried(&wish(1, 1, 2, Shared), Outcome::Done);
        assert!(!kept(&mut book), "locked after the unlock, or before it");
        assert!(book.leave(1));
        assert!(!kept(&mut book));
        book.begin(1, None);
        book.unlocked(1, FileRange { start: 0, end: 9 }, Outcome::Done);
        book.left(1);
        assert!(book.owners.is_empty() && kept(&mut book));

        let mut book = Book::default();
        book.begin(1, Some(10));
        book.tried(&wish(1, 1, 2, Shared), Outcome::Unknown);
        book.leave(1);
        book.left(1);
        assert!(!kept(&mut book), "it may yet be locked");
    }

    #[test]
    fn delegated_locks_are_limited_to_one_handover() {
        let mut book = Book::default();
        lock(&mut book, 1, 10);
        book.keep();
        let most = KEPT_LOCKS_MAX as u64;
        let apart = |n: u64| wish(1, n * 10, n * 10 + 5, Exclusive);
        for n in 1..most {
            assert_eq!(book.lock_here(10, &apart(n)), Some(true));
        }
        assert_eq!(book.lock_here(10, &apart(most)), None);
        let split = FileRange { start: 11, end: 12 };
        assert_eq!(book.unlock_here(1, split), None);
        assert_eq!(book.unlock_here(1, apart(1).range), Some(()));
        assert_eq!(book.lock_here(10, &apart(most)), Some(true));
        assert_eq!(book.hand_over().expect("moved").len(), KEPT_LOCKS_MAX);
    }
}
