//! Sends lock and unlock requests to the master in the file's session, and records their outcomes.

use super::book::{Begun, Outcome};
use crate::{
    error::Error,
    file::state::File,
    link::{Reply, Session, Source},
};
use dfs_host::task;
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed},
    error::FsError,
    extent::FileRange,
    session::{FLOCK_RANGE, LOCK_END_MAX, LockWish, locks},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// Every byte that can be locked.
const ALL: FileRange = FileRange {
    start: 0,
    end: FLOCK_RANGE.end,
};

/// Maximum wait for the unlocks of released handles.
const UNLOCKS_WAIT: Duration = Duration::from_millis(500);

/// Maximum retries of a lock whose conflicting holder may be releasing it.
const REFUSED_MAX: u32 = 3;

/// Retry interval for unlocking after a close, and for a waiter that the master has no place for.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

impl File {
    /// Tries to lock, and refreshes the file from the reply. Not cancel-safe.
    pub(crate) async fn lock(&self, handle: u64, wish: LockWish) -> Result<(Attr, Source), Error> {
        let until = Instant::now() + self.core.settings.operation_timeout;
        let owner = wish.owner;
        let mut refused = 0;
        self.is_contended.store(true, Ordering::Relaxed);
        loop {
            self.settled().await?;
            self.check_lost()?;
            match self.locks.begin(owner, handle, until).await {
                Some(Begun::Yes) => {}
                Some(_) if Instant::now() < until => match self.hand_locks_over().await {
                    Ok(()) | Err(Error::SessionLost) => continue,
                    Err(error) => return Err(error),
                },
                _ => return Err(self.gave_up("an unlock before a lock")),
            }
            self.locks.book.lock().record_downgrade(&wish);
            let leave = self.locks.leaving();
            let session = self.session();
            let Some(locked) = self.request_lock(&session, &wish).await else {
                continue;
            };
            if locked.as_ref().is_err_and(is_locked) {
                self.locks.note_conflict();
            }
            match locked {
                // The granting session has ended. The file may already be in the next session,
                // which holds no lock.
                Ok(_) | Err(Error::SessionLost) if session.ended.is_cancelled() => {
                    if Instant::now() >= until {
                        return Err(Error::SessionLost);
                    }
                    if locked.is_ok() {
                        self.locks.left(owner);
                    }
                }
                Ok(Reply {
                    source,
                    writes,
                    answer,
                }) => {
                    let attr = match answer {
                        Changed::Opened(view) => {
                            let attr = view.attr.clone();
                            self.learn(view, source.index);
                            attr
                        }
                        Changed::Attr(attr) => {
                            self.heard(&attr, source);
                            attr
                        }
                        _ => return Err(Error::Unfitting("to Lock".to_owned())),
                    };
                    self.note_claim(source, writes);
                    if let Some(lease) = writes {
                        self.keep_locks(lease);
                    }
                    return Ok((attr, source));
                }
                // The conflict may be with an owner that closed the file and whose unlock was in
                // flight.
                Err(error) if leave && is_locked(&error) && refused < REFUSED_MAX => {
                    refused += 1;
                    self.locks.one_left(until).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a lock request and records its outcome. Returns `None` if the master has taken the
    /// file's locks meanwhile, perhaps with this one.
    async fn request_lock(
        &self,
        session: &Session,
        wish: &LockWish,
    ) -> Option<Result<Reply<Changed>, Error>> {
        let losses = self.locks.book.lock().losses;
        let lock = Change::Lock {
            inode: self.inode,
            wish: *wish,
            known: self.known_version(),
        };
        let locked = match self.locks.are_lost() {
            true => Err(Error::HandleLost(self.inode)),
            false => self.core.master.change(session, lock).await,
        };
        let mut book = self.locks.book.lock();
        if book.losses != losses {
            book.tried(wish, Outcome::Refused);
            return None;
        }
        book.tried(wish, outcome(&locked));
        Some(locked)
    }

    /// Waits until a lock may be available. Cancel-safe.
    pub(crate) async fn wait_for_lock(self: &Arc<Self>, wish: LockWish) -> Result<(), Error> {
        let _waits = Waits::of(self);
        loop {
            // A slot lasts for one call, so that the waiters beyond the limits take turns.
            let _of_file = self.locks.wait_slots.0.acquire().await;
            let of_client = self.core.lock_waits.acquire().await;
            self.check_lost()?;
            // Use a separate task, because a cancelled change may still take effect.
            let file = self.clone();
            let handing = self
                .core
                .runtime
                .spawn(async move { file.hand_locks_over().await });
            match handing.await.unwrap_or(Err(Error::ShutDown)) {
                Ok(()) => {}
                Err(Error::SessionLost) => {
                    self.settled().await?;
                    continue;
                }
                Err(error) => return Err(error),
            }
            let session = self.session();
            match self
                .core
                .master
                .await_lock(&session, self.inode, wish)
                .await
            {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(Error::Refused(FsError::NoLocks(_))) => {
                    drop(of_client);
                    sleep(RETRY_INTERVAL).await;
                    return Ok(());
                }
                // A waiter without locks continues in the next session.
                Err(Error::SessionLost) => self.settled().await?,
                Err(error) => return Err(error),
            }
        }
    }

    /// Unlocks a range for an owner.
    pub(crate) async fn unlock(&self, owner: u64, range: FileRange) -> Result<(), Error> {
        // An owner holds either a flock lock or fcntl locks.
        if range == FLOCK_RANGE || range == FileRange::of(0, LOCK_END_MAX) {
            return self.unlock_all(owner).await;
        }
        self.check_lost()?;
        if !self.locks.has(owner) {
            return Ok(());
        }
        self.send_unlock(owner, range).await
    }

    /// Unlocks all that an owner holds.
    async fn unlock_all(&self, owner: u64) -> Result<(), Error> {
        if !self.locks.outlast_loss.load(Ordering::Relaxed) {
            self.check_lost()?;
        }
        if !self.locks.book.lock().leave(owner) {
            return Ok(());
        }
        let unlocked = self.send_unlock(owner, ALL).await;
        match unlocked {
            Err(_) => self.locks.stays(owner),
            Ok(()) => self.locks.left(owner),
        }
        unlocked
    }

    /// Releases all locks of an owner that closed the file. Retries in the background if the master
    /// does not reply.
    pub(crate) async fn closed_by(self: &Arc<Self>, owner: u64) -> Result<(), Error> {
        let unlocked = self.unlock_all(owner).await;
        match &unlocked {
            Ok(()) => {}
            Err(Error::TimedOut { .. }) => {
                if self.locks.book.lock().leave(owner) {
                    self.unlock_soon(owner);
                }
            }
            // The locks ended with the session, which is harmless after a close.
            Err(_) => self.locks.left(owner),
        }
        unlocked
    }

    /// Releases the locks of all owners that locked through a closed handle.
    pub(crate) fn unlock_with(self: &Arc<Self>, handle: u64) {
        let owners = self.locks.book.lock().leave_with(handle);
        for owner in owners {
            match self.unlock_here(owner, ALL) {
                // The next lock request finds the range free.
                Some(()) => self.locks.left(owner),
                None => self.unlock_soon(owner),
            }
        }
    }

    /// Releases a lock that was granted after its handle had been closed, as by a killed program.
    pub(crate) fn unlock_late(self: &Arc<Self>, owner: u64, handle: u64) {
        if self.locks.book.lock().leave_if_only(owner, handle) {
            self.unlock_soon(owner);
        }
    }

    /// Waits, for a bounded time, until closed handles of this client hold no locks.
    pub(crate) async fn finish_releases(&self) {
        if self.locks.book.lock().any_maybe_closed() {
            self.core.cache_holder.deliver_releases().await;
        }
        let until = Instant::now() + UNLOCKS_WAIT;
        while self.locks.leaving() && Instant::now() < until {
            self.locks.one_left(until).await;
        }
    }

    fn unlock_soon(self: &Arc<Self>, owner: u64) {
        let file = self.clone();
        task::spawn_on(&self.core.runtime, async move {
            let pid = file.locks.book.lock().pid_of(owner);
            let _turn = file.session().tickets.lanes.enter(pid).await;
            // The box keeps the waiting tasks small.
            while let Err(error) = Box::pin(file.send_unlock(owner, ALL)).await {
                let over = file.check_lost().is_err() || file.is_between_sessions();
                if over || !matches!(error, Error::TimedOut { .. }) {
                    break;
                }
                tracing::warn!(inode = %file.inode, "unlock after close failed; retrying: {error}");
                sleep(RETRY_INTERVAL).await;
            }
            file.locks.left(owner);
        });
    }

    async fn send_unlock(&self, owner: u64, range: FileRange) -> Result<(), Error> {
        // The next holder must not find an old page. Any other error concerns the unlock too.
        if let Err(error @ Error::TimedOut { .. }) = self.await_invalidations().await {
            return Err(error);
        }
        loop {
            if self.locks.are_lost() {
                // The owner may have locked the file again, through a new handle.
                return Err(Error::HandleLost(self.inode));
            }
            if self.unlock_here(owner, range).is_some() {
                return Ok(());
            }
            match self.locks.book.lock().begin(owner, None) {
                Begun::Yes => break,
                Begun::Leaving | Begun::KeptHere => {}
            }
            self.hand_locks_over().await?;
        }
        self.locks
            .book
            .lock()
            .record(owner, |spans| locks::unlock(spans, range));
        let inode = self.inode;
        let unlock = Change::Unlock {
            inode,
            owner,
            range,
        };
        let session = self.session();
        let unlocked = self.core.master.change(&session, unlock).await;
        let outcome = outcome(&unlocked);
        self.locks.book.lock().unlocked(owner, range, outcome);
        unlocked.map(drop)
    }
}

/// A guard for a lock wait at the master. It prevents delegation, so that the master sees every
/// unlock.
struct Waits<'a>(&'a File);

impl Waits<'_> {
    fn of(file: &File) -> Waits<'_> {
        file.locks.book.lock().waiting += 1;
        Waits(file)
    }
}

impl Drop for Waits<'_> {
    fn drop(&mut self) {
        let Waits(file) = self;
        file.locks.book.lock().waiting -= 1;
    }
}

fn outcome<T>(answer: &Result<T, Error>) -> Outcome {
    match answer {
        Ok(_) => Outcome::Done,
        // A rejected request had no effect; a timed-out one may have.
        Err(error) if is_unanswered(error) => Outcome::Unknown,
        Err(_) => Outcome::Refused,
    }
}

/// Whether an error leaves the outcome of a change unknown.
pub(super) fn is_unanswered(error: &Error) -> bool {
    matches!(error, Error::TimedOut { .. })
}

/// Whether an error is a lock conflict.
pub(crate) fn is_locked(error: &Error) -> bool {
    matches!(error, Error::Refused(FsError::Locked))
}
