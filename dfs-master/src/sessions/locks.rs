//! Serves file lock requests: blocking waits, conflict tests and fair ordering.
//!
//! Waiters queue in the leader's memory; taking the lock is an ordinary logged change. A cancelled
//! or disconnected call leaves the wait queue immediately.

use super::{
    deadlock::{Verdict, judge},
    lock_queues::{Place, WaitQueues},
    state::Sessions,
    table::Heard,
};
use dfs_meta::{
    locks,
    namespace::outbox,
    volumes::fence::{self, Need},
};
use dfs_proto::{
    change::{Change, Logged},
    error::FsError,
    id::{InodeId, SessionId},
    session::{Event, LockHeld, LockOwner, LockWish},
};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout_at};

/// The shortest and the longest duration of one waiting call.
const HANG: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(10));
/// Maximum wait for holders to release the locks of closed handles.
const RELEASE_WAIT: Duration = Duration::from_secs(1);

/// A position in a wait queue, released on drop unless [`Waiter::keep`] is called.
struct Waiter<'a> {
    sessions: &'a Sessions,
    place: Place,
    kept: bool,
}

impl Waiter<'_> {
    fn keep(mut self) {
        self.kept = true;
        let now = self.sessions.now();
        self.sessions.wait_queues.lock().keep(self.place, now);
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        if !self.kept {
            self.sessions.wait_queues.lock().leave(self.place);
        }
    }
}

/// Waits until a lock would be granted; `false` when that took too long for a call with `time_left`.
pub(crate) async fn wait(
    sessions: &Sessions,
    session: SessionId,
    inode: InodeId,
    wish: LockWish,
    time_left: Duration,
) -> Result<bool, FsError> {
    locks::check_range(wish.range)?;
    let owner = LockOwner {
        session,
        number: wish.owner,
    };
    let place = sessions.wait_queues.lock().join(inode, owner, wish)?;
    let hang = Duration::from_secs(time_left.as_secs()) / 2;
    let until = Instant::now() + place.stagger(hang.clamp(HANG.0, HANG.1));
    let waiter = Waiter {
        sessions,
        place,
        kept: false,
    };
    // No session manages the file's locks locally while there is a waiter.
    sessions.collect_locks(session, inode).await?;
    loop {
        if !sessions.table.lock().is_open(session) {
            return Err(FsError::SessionEnded(session));
        }
        sessions.take_dormant_locks(inode, owner, &wish).await?;
        // The same owner may have taken the lock, or the session may have ended. A retry shows which.
        let Some(signals) = sessions.wait_queues.lock().signals(place) else {
            return Ok(false);
        };
        match sessions.judge_lock((inode, owner), &wish, Some(place))? {
            Verdict::Free => {
                waiter.keep();
                return Ok(true);
            }
            Verdict::Deadlock => return Err(FsError::Deadlock),
            Verdict::Blocked => {}
        }
        loop {
            tokio::select! {
                biased;
                () = signals.turn.notified() => break,
                () = sleep_until(until) => {
                    waiter.keep();
                    return Ok(false);
                }
                () = signals.change.notified() => {
                    let mut wait_queues = sessions.wait_queues.lock();
                    wait_queues.review(inode, sessions.reader.locks(inode)?);
                }
            }
        }
    }
}

/// A guard for a lock attempt in progress.
pub(crate) struct Attempt<'a> {
    sessions: &'a Sessions,
    session: SessionId,
    inode: InodeId,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        self.sessions.wait_queues.lock().tried(self.inode);
    }
}

impl Attempt<'_> {
    /// Delegates the file's locks to the session, and returns the write lease's number. Requires
    /// that no other session holds or wants a lock, or caches the file.
    pub(crate) fn keeps_locks(&self) -> Result<Option<u64>, FsError> {
        // Any later attempt or waiter recalls the delegated locks before its conflict check.
        let wait_queues = self.sessions.wait_queues.lock();
        if !wait_queues.are_quiet(self.inode)
            || self
                .sessions
                .are_locked_by_others(self.session, self.inode)?
        {
            return Ok(None);
        }
        let mut leases = self.sessions.leases.lock();
        Ok(leases.claim_or_keep(self.session, self.inode))
    }
}

/// Returns a lock that conflicts with the request. The holder's pid is reported only on its own
/// host, since elsewhere it would name another process.
pub(crate) async fn test(
    sessions: &Sessions,
    session: SessionId,
    inode: InodeId,
    wish: &LockWish,
) -> Result<Logged<Option<LockHeld>>, FsError> {
    let owner = LockOwner {
        session,
        number: wish.owner,
    };
    sessions.collect_locks(session, inode).await?;
    sessions.take_dormant_locks(inode, owner, wish).await?;
    let mut found = sessions.reader.lock_in_the_way(inode, owner, wish)?;
    // close(2) returns before the holder's mount learns of it, so the lock may be obsolete.
    let until = Instant::now() + RELEASE_WAIT;
    let mut asked = vec![session];
    while let Some(holder) = found.answer.map(|held| held.owner.session)
        && !asked.contains(&holder)
    {
        asked.push(holder);
        let _ = timeout_at(until, sessions.report_contention(holder, inode)).await;
        found = sessions.reader.lock_in_the_way(inode, owner, wish)?;
    }
    if let Some(held) = &mut found.answer {
        let host = |of| {
            let row = sessions.reader.session(of);
            row.map(|row| row.map(|row| row.host))
        };
        if host(held.owner.session)? != host(session)? {
            held.pid = 0;
        }
    }
    Ok(found)
}

impl Sessions {
    /// Expires reserved places, and wakes the waiters that no change of their own queue would wake.
    pub(crate) fn sweep_lock_queues(&self, now: Duration) {
        let dormant = self.table.lock().dormant(now);
        let mut wait_queues = self.wait_queues.lock();
        wait_queues.lapse(now);
        wait_queues.sweep(&dormant);
    }

    /// Sends [`Event::LockContended`] and waits for the acknowledgement. Skips a holder whose lease
    /// has expired. The caller sets the deadline.
    async fn report_contention(&self, holder: SessionId, inode: InodeId) {
        let next = self.table.lock().heard(holder, u64::MAX, self.now());
        let Heard::NotYet(mut acknowledged, _) = next else {
            return;
        };
        let number = self
            .table
            .lock()
            .send_event(holder, Event::LockContended(inode));
        if let Some(number) = number {
            // An error means that the session has ended.
            let _ = acknowledged.wait_for(|last| *last >= number).await;
        }
    }

    /// Decides a lock request at its position in the wait queue, or else at the tail.
    fn judge_lock(
        &self,
        (inode, owner): (InodeId, LockOwner),
        wish: &LockWish,
        place: Option<Place>,
    ) -> Result<Verdict, FsError> {
        let wait_queues = self.wait_queues.lock();
        let held = |inode| self.reader.locks(inode);
        judge(&wait_queues, &held, inode, owner, wish, place)
    }

    /// Begins an attempt if the change takes a lock. Refuses it without logging if it conflicts
    /// with a held lock or an earlier waiter.
    pub(crate) async fn attempt(
        &self,
        session: SessionId,
        change: &Change,
    ) -> Result<Option<Attempt<'_>>, FsError> {
        let &Change::Lock { inode, wish, .. } = change else {
            return Ok(None);
        };
        if outbox::has_lost_locks(&self.reader.view_tables(), session, inode)? {
            // The client would take a new lock for one of those that it has lost.
            let why = "the session has yet to note its lost locks on the file";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        self.wait_queues.lock().tries(inode);
        let attempt = Attempt {
            sessions: self,
            session,
            inode,
        };
        self.collect_locks(session, inode).await?;
        let owner = LockOwner {
            session,
            number: wish.owner,
        };
        self.take_dormant_locks(inode, owner, &wish).await?;
        self.check_grantable(inode, owner, &wish)?;
        Ok(Some(attempt))
    }

    /// Recalls other sessions' delegated locks on a file into the tables. A lock holder may lock
    /// and unlock locally until another session asks.
    async fn collect_locks(&self, session: SessionId, inode: InodeId) -> Result<(), FsError> {
        loop {
            let unconfirmed = self.unconfirmed();
            if self
                .lock_holders(unconfirmed.sessions(), session, inode)?
                .is_empty()
            {
                break;
            }
            unconfirmed.changes().await;
        }
        // Treat inherited sessions that have not confirmed within a lease term like writers: they
        // lose the file's locks unless they respond.
        let silent = self.table.lock().are_unconfirmed();
        for other in self.lock_holders(&silent, session, inode)? {
            let event = self.table.lock().first();
            self.wait_until_shared(other, event, Some(inode)).await;
        }
        if self.are_locked_by_others(session, inode)? {
            self.share(session, &[inode]).await;
            // A lapse has taken the write lease without the locks that it covers.
            for other in self
                .reader
                .locks(inode)?
                .iter()
                .map(|lock| lock.owner.session)
            {
                let event = {
                    let table = self.table.lock();
                    (other != session && table.may_have_lapsed(other))
                        .then(|| table.unanswered_recall(other, inode))
                };
                if let Some(event) = event.flatten() {
                    self.wait_until_shared(other, event, Some(inode)).await;
                }
            }
        }
        Ok(())
    }

    /// Takes a file's locks from the sessions that conflict with a request, and are dormant or have lost its volume.
    async fn take_dormant_locks(
        &self,
        inode: InodeId,
        owner: LockOwner,
        wish: &LockWish,
    ) -> Result<(), FsError> {
        for lock in self.reader.locks(inode)? {
            let session = lock.owner.session;
            if session != owner.session
                && locks::in_the_way(&[lock], owner, wish).is_some()
                && self.has_forfeited(session, inode)
                && !self.take_locks(session, inode).await?
            {
                tracing::info!(%session, "another session needs a dormant session's lock: fenced");
                self.end_session(session).await?;
            }
        }
        Ok(())
    }

    fn has_forfeited(&self, session: SessionId, inode: InodeId) -> bool {
        let access = fence::check(&self.reader.view_tables(), session, inode, Need::Read);
        matches!(access, Err(FsError::Fenced(_)))
            || self.table.lock().is_dormant(session, self.now())
    }

    /// Returns those of `sessions`, except `session`, that hold a lock on the inode.
    fn lock_holders(
        &self,
        sessions: &[SessionId],
        session: SessionId,
        inode: InodeId,
    ) -> Result<Vec<SessionId>, FsError> {
        if sessions.iter().all(|one| *one == session) {
            return Ok(Vec::new());
        }
        let held = self.reader.locks(inode)?;
        let others = sessions.iter().filter(|other| {
            let theirs = |lock: &LockHeld| lock.owner.session == **other;
            **other != session && held.iter().any(theirs)
        });
        Ok(others.copied().collect())
    }

    fn are_locked_by_others(&self, session: SessionId, inode: InodeId) -> Result<bool, FsError> {
        let held = self.reader.locks(inode)?;
        Ok(held.iter().any(|lock| lock.owner.session != session))
    }

    fn check_grantable(
        &self,
        inode: InodeId,
        owner: LockOwner,
        wish: &LockWish,
    ) -> Result<(), FsError> {
        let place = self.wait_queues.lock().place_of(inode, owner, wish);
        match self.judge_lock((inode, owner), wish, place)? {
            Verdict::Free => Ok(()),
            Verdict::Blocked | Verdict::Deadlock => Err(FsError::Locked),
        }
    }
}

/// The lock waiters that a change may unblock.
pub(crate) enum Unlocking {
    Nothing,
    /// An owner's request was granted or has failed permanently.
    Served(InodeId, LockOwner, LockWish),
    Inodes(Vec<InodeId>),
    Session(SessionId),
}

impl Unlocking {
    pub(crate) fn of(session: SessionId, change: &Change) -> Unlocking {
        match change {
            Change::Lock { inode, wish, .. } => {
                let number = wish.owner;
                Unlocking::Served(*inode, LockOwner { session, number }, *wish)
            }
            Change::Unlock { inode, .. } | Change::Locks { inode, .. } => {
                Unlocking::Inodes(vec![*inode])
            }
            Change::Close { inodes } => Unlocking::Inodes(inodes.clone()),
            Change::EndSession | Change::Reset { .. } | Change::ResetPart { .. } => {
                Unlocking::Session(session)
            }
            _ => Unlocking::Nothing,
        }
    }

    pub(crate) fn wake(self, wait_queues: &mut WaitQueues, refused: Option<&FsError>) {
        match self {
            // Another owner took the lock first, so this one stays queued.
            Unlocking::Served(..) if refused == Some(&FsError::Locked) => {}
            Unlocking::Served(inode, owner, wish) => {
                wait_queues.served(inode, owner, &wish);
                // The new lock may have downgraded an earlier one.
                wait_queues.wake(inode);
            }
            Unlocking::Inodes(inodes) => {
                inodes.into_iter().for_each(|inode| wait_queues.wake(inode))
            }
            Unlocking::Session(session) => wait_queues.end(session),
            Unlocking::Nothing => {}
        }
    }
}
