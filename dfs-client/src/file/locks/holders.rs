//! Thread-safe tracking of an open file's lock owners and their handles.
//!
//! - Closing a file that was never locked needs no request.
//! - No lock outlives its owner's last close.
//! - A file with locks does not move to a new session, because the locks ended with the old one.

use super::book::{Begun, Book};
use crate::record::{Fact, FileJournal};
use dfs_proto::{id::SessionId, session::LockWish};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};

/// The first and the longest interval between requests for a delegation, in locks. The interval
/// doubles, because each request costs the other users of a shared file their caches.
const DELEGATION_EVERY: (u32, u32) = (8, 1024);

/// The blocking requests after a conflict that join the queue without a first attempt. A refused
/// attempt costs more than a needless wait, and a refusal is certain while others are queued.
const QUEUED_AFTER_CONFLICT: u32 = 16;

/// Maximum concurrent waits of one file at the master. The rest of the client's limit serves other files.
const WAITS_MAX: usize = 4096;

/// Limits the concurrent waits of one file.
#[derive(Debug)]
pub(super) struct WaitSlots(pub(super) Semaphore);

impl Default for WaitSlots {
    fn default() -> WaitSlots {
        WaitSlots(Semaphore::new(WAITS_MAX))
    }
}

/// The lock owners of a file.
#[derive(Debug, Default)]
pub(crate) struct Locks {
    /// Whether a lock was ever requested.
    ever: AtomicBool,
    /// A lock was requested since the last [`Locks::take_idle`].
    is_used: AtomicBool,
    /// Lock order: after the file's state, or alone.
    pub(super) book: Mutex<Book>,
    left: Notify,
    pub(super) wait_slots: WaitSlots,
    /// The file lost its data in a crash, and the master still has its locks (J4).
    pub(super) outlast_loss: AtomicBool,
    /// Another client has taken locks that were held here. The book retains them for a successor.
    are_lost: AtomicBool,
    /// A delegation has begun since the last recall, so mapped pages may have been changed under a lock that has ended.
    pub(super) were_kept: AtomicBool,
    /// The exclusive locks that the master has granted.
    granted: AtomicU32,
    /// The number of further blocking requests that join the queue first.
    queued: AtomicU32,
    /// The file's write count at the last unlock that waited for the master.
    pub(crate) delivered: AtomicU64,
    /// Held during a handover to the master.
    pub(super) handing_over: tokio::sync::Mutex<()>,
}

impl Locks {
    pub(crate) fn new(journal: FileJournal, session: SessionId) -> Locks {
        let locks = Locks::default();
        locks.book.lock().journal = Some((journal, session));
        locks
    }

    /// Takes the locks of an earlier process, which the master has.
    pub(crate) fn inherit(&self, facts: &[Fact]) {
        let mut book = self.book.lock();
        book.inherit(facts);
        self.ever.store(book.any(), Ordering::Release);
        self.outlast_loss
            .store(facts.contains(&Fact::Unsent), Ordering::Relaxed);
    }

    /// Notes that a handle is about to request a lock.
    pub(crate) fn note_use(&self) {
        self.ever.store(true, Ordering::Release);
        self.is_used.store(true, Ordering::Relaxed);
    }

    /// Whether the master still has a lock that is released here, and none was requested since the last call.
    pub(crate) fn take_idle(&self) -> bool {
        self.ever()
            && !self.is_used.swap(false, Ordering::Relaxed)
            && !self.any()
            && self.book.lock().has_moved()
    }

    /// Counts an exclusive lock that the master has granted. Returns whether to seek a delegation.
    pub(crate) fn count_granted(&self) -> bool {
        let (first, longest) = DELEGATION_EVERY;
        let count = self.granted.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        count >= first && (count.is_power_of_two() || count.is_multiple_of(longest))
    }

    /// Notes that the master has refused a lock.
    pub(super) fn note_conflict(&self) {
        self.queued.store(QUEUED_AFTER_CONFLICT, Ordering::Relaxed);
    }

    /// Counts a blocking request. Returns whether it should join the queue first.
    pub(crate) fn count_blocking(&self) -> bool {
        let count_down = |left: u32| left.checked_sub(1);
        self.queued
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_down)
            .is_ok()
    }

    /// Whether a lock was ever requested.
    pub(crate) fn ever(&self) -> bool {
        self.ever.load(Ordering::Acquire)
    }

    /// Records that the file relies on locks which another client has taken.
    pub(crate) fn note_lost(&self) {
        self.are_lost.store(true, Ordering::Release);
    }

    /// See [`Locks::note_lost`].
    pub(crate) fn are_lost(&self) -> bool {
        self.are_lost.load(Ordering::Acquire)
    }

    /// Whether an owner may hold locks.
    pub(crate) fn has(&self, owner: u64) -> bool {
        self.ever() && self.book.lock().has(owner)
    }

    /// Whether any owner may hold locks.
    pub(crate) fn any(&self) -> bool {
        self.ever() && self.book.lock().any()
    }

    /// Whether a delegation has begun since the last call.
    pub(crate) fn take_were_kept(&self) -> bool {
        self.were_kept.swap(false, Ordering::Relaxed)
    }

    /// Whether unsent changes may rely on a lock of this file.
    pub(crate) fn are_relied_on(&self) -> bool {
        self.any() || self.ever() && self.book.lock().has_moved()
    }

    /// Whether the master is known to have no lock of this client.
    pub(crate) fn are_released(&self) -> bool {
        !self.ever() || self.book.lock().is_released()
    }

    /// Whether any owner's locks are still being released.
    pub(crate) fn leaving(&self) -> bool {
        self.ever() && self.book.lock().leaving()
    }

    /// Records whether an application may have closed a handle that is not released yet.
    pub(crate) fn set_maybe_closed(&self, handle: u64, maybe: bool) {
        let handles = &mut self.book.lock().maybe_closed;
        match maybe {
            true => handles.insert(handle),
            false => handles.remove(&handle),
        };
    }

    /// Whether a pending release of a handle other than `handle` may unlock `owner`.
    pub(crate) fn may_be_released(&self, owner: u64, handle: u64) -> bool {
        self.book.lock().may_be_released(owner, handle)
    }

    /// Whether a pending release may remove a lock of this client that conflicts with `wish`.
    pub(crate) fn conflict_may_end(&self, wish: &LockWish, handle: u64) -> bool {
        self.book.lock().conflict_may_end(wish, handle)
    }

    /// Ends the delegation after its session ended with no locks held.
    pub(crate) fn move_to(&self, session: SessionId) {
        let mut book = self.book.lock();
        book.note_handed_over();
        book.journal.iter_mut().for_each(|(_, own)| *own = session);
    }

    /// Starts a lock request once the owner has no release in progress. Returns `None` on timeout.
    pub(super) async fn begin(&self, owner: u64, handle: u64, until: Instant) -> Option<Begun> {
        loop {
            let left = self.left.notified();
            tokio::pin!(left);
            left.as_mut().enable();
            match self.book.lock().begin(owner, Some(handle)) {
                Begun::Leaving => {}
                begun => return Some(begun),
            }
            tokio::time::timeout_at(until, left).await.ok()?;
        }
    }

    /// Waits for one owner's release to finish, if any is in progress.
    pub(super) async fn one_left(&self, until: Instant) {
        let left = self.left.notified();
        tokio::pin!(left);
        left.as_mut().enable();
        if self.leaving() {
            // After a timeout, the caller's lock request reports the conflict.
            let _ = tokio::time::timeout_at(until, left).await;
        }
    }

    /// Records that an owner's release has an unknown outcome.
    pub(super) fn stays(&self, owner: u64) {
        self.book.lock().stay(owner);
        self.left.notify_waiters();
    }

    /// Records that an owner's locks are released.
    pub(super) fn left(&self, owner: u64) {
        self.book.lock().left(owner);
        self.left.notify_waiters();
    }
}
