//! FIFO queues of blocked lock requests, one per inode.
//!
//! The queues are soft state of the leader. A waiter holds its place while its call is pending and
//! for a grace period afterwards. It must poll again or lock within that period, or its place
//! expires. The caller supplies the time.
//!
//! A change wakes only one waiter of its queue. That one reads the held locks, and wakes the waiters that
//! can proceed. The others sleep, so the cost of a handover hardly depends on their number.

use dfs_meta::locks::in_the_way;
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::{LockHeld, LockOwner, LockWish, locks::conflict},
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::sync::Notify;

/// How long a place is reserved without a pending call.
pub(super) const KEEP: Duration = Duration::from_secs(2);
/// Maximum waiters over all inodes.
const WAITING_MAX: usize = 65_536;
/// Maximum waiters per queue. Each review scans them.
const QUEUE_MAX: usize = 16_384;
/// Maximum queues that a sweep has reviewed. The others rely on the next calls of their waiters.
const SWEPT_MAX: usize = 128;

/// A position in a wait queue. Smaller values arrived earlier.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place(u64);

impl Place {
    /// Shortens a call by up to a quarter, so that waiters that arrived together do not return together.
    pub(super) fn stagger(self, call: Duration) -> Duration {
        call - call / 4 / 256 * u32::from(self.0.to_le_bytes()[0])
    }
}

/// A blocked lock request.
#[derive(Debug)]
pub struct Waiting {
    /// The waiting owner.
    pub owner: LockOwner,
    /// The inode to lock.
    pub inode: InodeId,
    /// The requested lock.
    pub wish: LockWish,
    /// See [`Signals::turn`].
    turn: Arc<Notify>,
}

impl Waiting {
    /// Whether this request conflicts with a later one of `owner`.
    pub(super) fn comes_before(&self, owner: LockOwner, wish: &LockWish) -> bool {
        let wants = (self.wish.range, self.wish.kind);
        self.owner != owner && conflict(wants, (wish.range, wish.kind))
    }
}

/// The events that a pending call awaits.
#[derive(Debug)]
pub struct Signals {
    /// The waiter's verdict may have changed, or its place is gone.
    pub turn: Arc<Notify>,
    /// The queue or its locks have changed. The one receiver must call [`WaitQueues::review`].
    pub change: Arc<Notify>,
}

#[derive(Debug, Default)]
struct WaitQueue {
    places: BTreeSet<Place>,
    /// See [`Signals::change`].
    change: Arc<Notify>,
    /// The inode's locks at the last review.
    held: Vec<LockHeld>,
}

/// The wait queues of all inodes.
#[derive(Debug, Default)]
pub struct WaitQueues {
    last: u64,
    waiting: BTreeMap<Place, Waiting>,
    wait_queues: BTreeMap<InodeId, WaitQueue>,
    owners: HashMap<LockOwner, BTreeSet<Place>>,
    /// The places without a pending call, and when they expire.
    reserved: BTreeMap<Place, Duration>,
    /// Lock attempts in progress.
    attempts: HashMap<InodeId, usize>,
}

impl WaitQueues {
    /// Registers a lock attempt on an inode, which lasts until [`WaitQueues::tried`].
    pub fn tries(&mut self, inode: InodeId) {
        *self.attempts.entry(inode).or_default() += 1;
    }

    /// All waiting requests, oldest first.
    pub(super) fn all(&self) -> impl Iterator<Item = &Waiting> {
        self.waiting.values()
    }

    /// Ends a lock attempt.
    pub fn tried(&mut self, inode: InodeId) {
        if let Some(attempts) = self.attempts.get_mut(&inode) {
            *attempts -= 1;
            if *attempts == 0 {
                self.attempts.remove(&inode);
            }
        }
    }

    /// Whether an inode has no waiters and at most one attempt in progress.
    pub fn are_quiet(&self, inode: InodeId) -> bool {
        let waits = self.wait_queues.get(&inode);
        let waits = waits.is_some_and(|wait_queue| !wait_queue.places.is_empty());
        !waits && self.attempts.get(&inode).is_none_or(|count| *count <= 1)
    }

    /// Enqueues a waiter at its reserved place, or else at the tail.
    pub fn join(
        &mut self,
        inode: InodeId,
        owner: LockOwner,
        wish: LockWish,
    ) -> Result<Place, FsError> {
        if let Some(place) = self.find(self.reserved.keys(), (inode, owner), &wish) {
            self.reserved.remove(&place);
            return Ok(place);
        }
        let wait_queue = self
            .wait_queues
            .get(&inode)
            .map_or(0, |wait_queue| wait_queue.places.len());
        if self.waiting.len() >= WAITING_MAX || wait_queue >= QUEUE_MAX {
            return Err(FsError::NoLocks(format!(
                "{wait_queue} requests wait for inode {inode}"
            )));
        }
        self.last += 1;
        let place = Place(self.last);
        let waiting = Waiting {
            owner,
            inode,
            wish,
            turn: Arc::default(),
        };
        self.waiting.insert(place, waiting);
        self.wait_queues
            .entry(inode)
            .or_default()
            .places
            .insert(place);
        self.owners.entry(owner).or_default().insert(place);
        self.wake(inode);
        Ok(place)
    }

    /// Reserves a waiter's place for a grace period after its call has ended.
    pub fn keep(&mut self, place: Place, now: Duration) {
        if self.waiting.contains_key(&place) {
            self.reserved.insert(place, now + KEEP);
        }
    }

    /// Removes a waiter and has its queue reviewed.
    pub fn leave(&mut self, place: Place) {
        let Some(gone) = self.waiting.remove(&place) else {
            return;
        };
        let Waiting { owner, inode, .. } = gone;
        gone.turn.notify_one();
        self.reserved.remove(&place);
        if let Some(wait_queue) = self.wait_queues.get_mut(&inode) {
            wait_queue.places.remove(&place);
            wait_queue.change.notify_one();
            if wait_queue.places.is_empty() {
                self.wait_queues.remove(&inode);
            }
        }
        if let Some(places) = self.owners.get_mut(&owner) {
            places.remove(&place);
            if places.is_empty() {
                self.owners.remove(&owner);
            }
        }
    }

    /// Removes a waiter whose request was granted or finally rejected.
    pub fn served(&mut self, inode: InodeId, owner: LockOwner, wish: &LockWish) {
        if let Some(place) = self.place_of(inode, owner, wish) {
            self.leave(place);
        }
    }

    /// Removes the waiters of an ended session. Wakes all queues, because its locks are released.
    pub fn end(&mut self, session: SessionId) {
        let gone = self.waiting.iter();
        let gone = gone.filter(|(_, waiting)| waiting.owner.session == session);
        for place in Vec::from_iter(gone.map(|(place, _)| *place)) {
            self.leave(place);
        }
        self.wait_queues.keys().for_each(|inode| self.wake(*inode));
    }

    /// Removes waiters whose reserved place has expired.
    pub fn lapse(&mut self, now: Duration) {
        let gone = self.reserved.iter().filter(|(_, expires)| **expires <= now);
        for place in Vec::from_iter(gone.map(|(place, _)| *place)) {
            self.leave(place);
        }
    }

    /// Has an inode's queue reviewed after a change of its locks.
    pub fn wake(&self, inode: InodeId) {
        if let Some(wait_queue) = self.wait_queues.get(&inode) {
            wait_queue.change.notify_one();
        }
    }

    /// Wakes the waiters that neither the `held` locks nor earlier waiters block. A holder may overtake.
    pub fn review(&mut self, inode: InodeId, held: Vec<LockHeld>) {
        let mut earlier: Vec<&Waiting> = Vec::new();
        for waiting in self.between(inode, None, None) {
            let Waiting { owner, wish, .. } = waiting;
            if in_the_way(&held, *owner, wish).is_none()
                && (!earlier.iter().any(|one| one.comes_before(*owner, wish))
                    || held.iter().any(|lock| lock.owner == *owner))
            {
                waiting.turn.notify_one();
            }
            earlier.push(waiting);
        }
        if let Some(wait_queue) = self.wait_queues.get_mut(&inode) {
            wait_queue.held = held;
        }
    }

    /// Wakes the waiters whose verdict can change without a change of their own queue.
    ///
    /// Each cycle passes through a holder that waits itself, so only those must overtake or fail. The lock
    /// of a `dormant` session needs one waiter that takes it away. A review finds the rare release that
    /// wakes no queue, such as a repair of the tables.
    pub fn sweep(&self, dormant: &[SessionId]) {
        (self.wait_queues.keys().take(SWEPT_MAX)).for_each(|inode| self.wake(*inode));
        let mut holders = BTreeSet::new();
        let queues = self.wait_queues.iter();
        for (inode, lock) in queues.flat_map(|(at, queue)| queue.held.iter().map(|one| (*at, one)))
        {
            holders.insert(lock.owner);
            let is_blocked = |one: &&Waiting| {
                one.owner.session != lock.owner.session
                    && in_the_way(&[*lock], one.owner, &one.wish).is_some()
            };
            if dormant.contains(&lock.owner.session)
                && let Some(first) = self.between(inode, None, None).find(is_blocked)
            {
                first.turn.notify_one();
            }
        }
        let waits = holders.into_iter().flat_map(|holder| self.of(holder));
        waits.for_each(|(_, waiting)| waiting.turn.notify_one());
    }

    /// The signals of a place, unless it is gone.
    pub fn signals(&self, place: Place) -> Option<Signals> {
        let waiting = self.waiting.get(&place)?;
        Some(Signals {
            turn: waiting.turn.clone(),
            change: self.wait_queues.get(&waiting.inode)?.change.clone(),
        })
    }

    /// The place at which an owner waits for exactly this lock.
    pub fn place_of(&self, inode: InodeId, owner: LockOwner, wish: &LockWish) -> Option<Place> {
        self.find(self.owners.get(&owner)?.iter(), (inode, owner), wish)
    }

    fn find<'a>(
        &self,
        among: impl Iterator<Item = &'a Place>,
        of: (InodeId, LockOwner),
        wish: &LockWish,
    ) -> Option<Place> {
        let is_same = |one: &Waiting| {
            (one.inode, one.owner) == of
                && (one.wish.range, one.wish.kind) == (wish.range, wish.kind)
        };
        (among.copied()).find(|place| self.waiting.get(place).is_some_and(is_same))
    }

    /// The waiters of `inode` from `start` on and ahead of `end`, oldest first. `None` is no bound.
    pub fn between(
        &self,
        inode: InodeId,
        start: Option<Place>,
        end: Option<Place>,
    ) -> impl Iterator<Item = &Waiting> + '_ {
        let queue = self.wait_queues.get(&inode).into_iter();
        let places = queue.flat_map(move |queue| queue.places.range(start.unwrap_or(Place(0))..));
        let places = places.take_while(move |place| end.is_none_or(|end| **place < end));
        places.filter_map(|place| self.waiting.get(place))
    }

    /// An owner's blocked requests with their places.
    pub fn of(&self, owner: LockOwner) -> impl Iterator<Item = (Place, &Waiting)> + '_ {
        let places = self.owners.get(&owner).into_iter().flatten();
        places.filter_map(|place| Some((*place, self.waiting.get(place)?)))
    }

    /// The number of waiters.
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Whether there are no waiters.
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{extent::FileRange, session::LockKind};
    use futures::FutureExt;

    const INODE: InodeId = InodeId(7);

    fn owner(number: u64) -> LockOwner {
        LockOwner {
            session: SessionId(number % 2),
            number,
        }
    }

    fn wish(owner: u64) -> LockWish {
        LockWish {
            owner,
            range: FileRange::of(0, 10),
            kind: LockKind::Exclusive,
            pid: 1,
        }
    }

    fn owners(wait_queues: &WaitQueues) -> Vec<u64> {
        let wait_queue = wait_queues.between(INODE, None, None);
        wait_queue.map(|waiting| waiting.owner.number).collect()
    }

    /// Consumes a signal.
    fn is_set(signal: &Notify) -> bool {
        signal.notified().now_or_never().is_some()
    }

    fn woken(wait_queues: &WaitQueues) -> Vec<u64> {
        let woken = wait_queues.waiting.values().filter(|one| is_set(&one.turn));
        woken.map(|one| one.owner.number).collect()
    }

    fn lock_of(number: u64, kind: LockKind) -> LockHeld {
        LockHeld {
            owner: owner(number),
            range: wish(number).range,
            kind,
            pid: 1,
        }
    }

    #[test]
    fn a_handover_wakes_only_the_next_of_two_thousand_waiters() {
        let mut wait_queues = WaitQueues::default();
        for number in 1..=2000 {
            let joined = wait_queues.join(INODE, owner(number), wish(number));
            joined.expect("not full");
        }
        for next in 1..5 {
            wait_queues.review(INODE, vec![lock_of(next - 1, LockKind::Exclusive)]);
            wait_queues.sweep(&[]);
            assert_eq!(woken(&wait_queues), [0_u64; 0]);
            wait_queues.review(INODE, Vec::new());
            assert_eq!(woken(&wait_queues), [next]);
            wait_queues.served(INODE, owner(next), &wish(next));
        }
        wait_queues.review(INODE, vec![lock_of(900, LockKind::Shared)]);
        assert_eq!(woken(&wait_queues), [900], "an upgrade overtakes");
    }

    #[test]
    fn a_sweep_wakes_waiting_holders_and_one_waiter_for_a_dormant_lock() {
        let (mut wait_queues, other) = (WaitQueues::default(), InodeId(8));
        for (inode, number) in [(INODE, 1), (INODE, 3), (other, 5), (other, 2)] {
            let joined = wait_queues.join(inode, owner(number), wish(number));
            joined.expect("not full");
        }
        wait_queues.review(INODE, vec![lock_of(2, LockKind::Exclusive)]);
        wait_queues.sweep(&[]);
        assert_eq!(woken(&wait_queues), [2]);
        wait_queues.sweep(&[owner(2).session]);
        assert_eq!(woken(&wait_queues), [1, 2]);
    }

    #[test]
    fn a_waiter_that_returns_in_time_keeps_its_place() {
        let at = Duration::from_secs;
        let mut wait_queues = WaitQueues::default();
        let first = wait_queues
            .join(INODE, owner(1), wish(1))
            .expect("not full");
        let second = wait_queues
            .join(INODE, owner(2), wish(2))
            .expect("not full");
        assert_eq!(wait_queues.between(INODE, None, Some(second)).count(), 1);
        wait_queues.keep(first, at(10));
        wait_queues.lapse(at(11));
        assert_eq!(wait_queues.join(INODE, owner(1), wish(1)), Ok(first));
        wait_queues.lapse(at(100));
        assert_eq!(owners(&wait_queues), [1, 2], "a pending call never expires");
        let signals = wait_queues.signals(second).expect("it waits");
        assert!(is_set(&signals.change), "an arrival is reviewed");
        wait_queues.keep(first, at(100));
        wait_queues.lapse(at(102));
        assert_eq!(owners(&wait_queues), [2]);
        assert!(is_set(&signals.change), "a departure is reviewed");
        let last = wait_queues
            .join(INODE, owner(1), wish(1))
            .expect("not full");
        assert!(last > second);
        wait_queues.served(INODE, owner(2), &wish(2));
        assert_eq!(owners(&wait_queues), [1]);
        assert!(is_set(&signals.turn), "the call of a removed place ends");
        wait_queues.end(SessionId(1));
        assert!(
            wait_queues.is_empty()
                && wait_queues.wait_queues.is_empty()
                && wait_queues.owners.is_empty()
        );
    }

    #[test]
    fn an_inode_is_quiet_with_no_waiter_and_at_most_one_attempt() {
        let mut wait_queues = WaitQueues::default();
        assert!(wait_queues.are_quiet(INODE));
        wait_queues.tries(INODE);
        assert!(
            wait_queues.are_quiet(INODE),
            "the only attempt is the caller's"
        );
        wait_queues.tries(INODE);
        assert!(!wait_queues.are_quiet(INODE));
        wait_queues.tried(INODE);
        let place = wait_queues
            .join(INODE, owner(1), wish(1))
            .expect("not full");
        assert!(!wait_queues.are_quiet(INODE) && wait_queues.are_quiet(InodeId(8)));
        wait_queues.keep(place, Duration::ZERO);
        assert!(!wait_queues.are_quiet(INODE), "the waiter may return");
        wait_queues.leave(place);
        wait_queues.tried(INODE);
        assert!(wait_queues.are_quiet(INODE) && wait_queues.attempts.is_empty());
    }

    #[test]
    fn two_calls_of_one_owner_have_two_places() {
        let mut wait_queues = WaitQueues::default();
        let first = wait_queues
            .join(INODE, owner(1), wish(1))
            .expect("not full");
        let second = wait_queues
            .join(INODE, owner(1), wish(1))
            .expect("not full");
        assert_ne!(first, second);
        assert_eq!(wait_queues.of(owner(1)).count(), 2);
        wait_queues.leave(first);
        assert_eq!(
            wait_queues.place_of(INODE, owner(1), &wish(1)),
            Some(second)
        );
    }

    #[test]
    fn a_wait_queue_is_bounded() {
        let mut wait_queues = WaitQueues::default();
        for number in 0..QUEUE_MAX as u64 {
            wait_queues
                .join(INODE, owner(number), wish(number))
                .expect("not full");
        }
        let more = wait_queues.join(INODE, owner(99_999), wish(99_999));
        assert!(matches!(more, Err(FsError::NoLocks(_))), "{more:?}");
        assert_eq!(wait_queues.len(), QUEUE_MAX);
    }
}
