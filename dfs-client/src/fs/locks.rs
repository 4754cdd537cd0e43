//! flock(2) and fcntl(2) locks through an open file.
//!
//! A lock holder sees all data written under that lock elsewhere. The client therefore flushes
//! before an unlock or downgrade, and refreshes the file with each lock. Under a delegation no
//! other client has written, and the flush is deferred until another client may lock.
//!
//! The kernel reports the last close of a handle only after close(2) has returned. A conflict is
//! therefore reported only after the holder's client has finished its pending releases.

use crate::{
    error::Error,
    file,
    fs::handle::OpenFile,
    link::{Reply, ask},
};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    session::{LockHeld, LockKind, LockWish},
};
use std::sync::atomic::Ordering;

/// The validity of the caller's cache after a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locked {
    /// Only this client has changed the content, so cached pages are valid.
    pub keep_cache: bool,
    /// Size or version differs from the last returned attributes.
    pub attrs_changed: bool,
}

impl OpenFile {
    fn number(&self) -> u64 {
        self.file.locks.note_use();
        *self.locks_as.get_or_init(|| self.id)
    }

    /// The owner of this handle's flock(2) lock. The kernel's number is not enough: it also owns the
    /// handle's OFD locks, and the kernel reuses it before the release arrives.
    pub fn flock_owner(&self, kernel_owner: u64) -> u64 {
        kernel_owner.wrapping_add(self.number())
    }

    /// Declares, before a lock, whether [`OpenFile::note_close`] is called for each close of this handle.
    pub fn set_reports_closes(&self, reports: bool) {
        self.file.locks.set_maybe_closed(self.number(), !reports);
    }

    /// Notes that a descriptor of this handle is being closed, perhaps the last one.
    pub fn note_close(&self) {
        if let Some(number) = self.locks_as.get() {
            self.file.locks.set_maybe_closed(*number, true);
        }
    }

    /// [`OpenFile::try_lock`], if the result is known without waiting.
    pub fn lock_now(&self, wish: LockWish) -> Option<Result<Locked, Error>> {
        let (locks, number) = (&self.file.locks, self.number());
        if locks.may_be_released(wish.owner, number) || locks.conflict_may_end(&wish, number) {
            return None;
        }
        self.lock_here(wish)
    }

    fn lock_here(&self, wish: LockWish) -> Option<Result<Locked, Error>> {
        Some(match self.file.lock_here(self.number(), &wish)? {
            // No other client has written.
            true => Ok(Locked {
                keep_cache: true,
                attrs_changed: false,
            }),
            false => Err(FsError::Locked.into()),
        })
    }

    /// Locks, or fails with `Refused(Locked)` on a conflict. Not cancel-safe.
    pub async fn lock(&self, wish: LockWish) -> Result<Locked, Error> {
        // A late release of the owner's previous handle would remove the new lock.
        if self.file.locks.may_be_released(wish.owner, self.number()) {
            self.file.finish_releases().await;
        }
        if let Some(locked) = self.lock_here(wish) {
            return locked;
        }
        self.file.log_open().await?;
        if wish.kind == LockKind::Shared {
            self.file
                .write_back_before_unlock(wish.owner, wish.range)
                .await;
        }
        self.send_dirty().await;
        let (attr, source) = self.file.lock(self.number(), wish).await?;
        if self.is_released() {
            self.file.unlock_late(wish.owner, self.number());
            return Err(Error::Interrupted);
        }
        if wish.kind == LockKind::Exclusive && self.file.locks.count_granted() {
            self.file.claim_soon();
        }
        let now = self.core.now();
        let reopened = self.core.attrs.open(&attr, source, now);
        Ok(Locked {
            keep_cache: reopened.keep_pages,
            attrs_changed: reopened.moved,
        })
    }

    /// As [`OpenFile::lock`], for a caller that will not wait: a lock of a handle that is already
    /// closed, on any client, does not cause a refusal.
    pub async fn try_lock(&self, wish: LockWish) -> Result<Locked, Error> {
        // A downgrade continues the turn that its exclusive lock has begun.
        let joins = wish.kind == LockKind::Shared
            && self.marks_wal_use(&wish)
            && self.file.own_lock(wish.owner, wish.range).is_none();
        let locked = self.lock_unless_held(wish).await?;
        // Another mount may have opened the database since SQLite's own F_GETLK.
        if joins && let found @ (Ok(Some(_)) | Err(_)) = self.foreign_lock(wish).await {
            self.core.attrs.doubt_pages(self.file.inode);
            self.unlock(wish.owner, wish.range).await?;
            return found.and(Err(FsError::Locked.into()));
        }
        Ok(locked)
    }

    async fn lock_unless_held(&self, wish: LockWish) -> Result<Locked, Error> {
        match self.lock(wish).await {
            Err(error) if file::is_locked(&error) => match self.find_conflict(wish).await? {
                Some(_) => Err(error),
                None => self.lock(wish).await,
            },
            locked => locked,
        }
    }

    /// Whether [`OpenFile::lock`] failed on a conflict, which the caller can wait out.
    pub fn is_locked(error: &Error) -> bool {
        file::is_locked(error)
    }

    /// Whether a blocking request should call [`OpenFile::wait_for_lock`] before its first attempt,
    /// because recent ones were refused. A conversion never does: its attempt may release a lock.
    pub fn expects_conflict(&self, wish: &LockWish) -> bool {
        !self.may_hold(wish.owner) && self.file.locks.count_blocking()
    }

    /// Waits without a deadline until [`OpenFile::lock`] is worth retrying. Fails if the master is
    /// unreachable or the wait would deadlock. Cancel-safe.
    pub async fn wait_for_lock(&self, wish: LockWish) -> Result<(), Error> {
        self.file.wait_for_lock(wish).await
    }

    /// [`OpenFile::unlock`], if it can be done locally. The first unlock after a write cannot.
    pub fn unlock_now(&self, owner: u64, range: FileRange) -> Option<()> {
        let is_delivered = self.file.writes() == self.file.locks.delivered.load(Ordering::Acquire);
        is_delivered.then(|| self.file.unlock_here(owner, range))?
    }

    /// Unlocks a range for an owner. Succeeds if nothing is locked.
    pub async fn unlock(&self, owner: u64, range: FileRange) -> Result<(), Error> {
        if self.unlock_now(owner, range).is_some() {
            return Ok(());
        }
        self.file.write_back_before_unlock(owner, range).await;
        // If this client is fenced later, the next holder must still find all that was done under
        // the lock: a database's pages, and the removal of its journal.
        let writes = self.file.writes();
        self.send_dirty().await;
        if self.core.master.drain_current().await.is_ok() {
            self.file.locks.delivered.store(writes, Ordering::Release);
        }
        self.file.unlock(owner, range).await
    }

    /// Whether an owner may hold locks on the file, through any handle.
    pub fn may_hold(&self, owner: u64) -> bool {
        self.file.locks.has(owner)
    }

    /// Whether any owner on this client may hold locks on the file.
    pub fn may_be_locked(&self) -> bool {
        self.file.locks.any()
    }

    /// Releases all locks of an owner that closes any handle of the file. The caller should flush
    /// first.
    pub async fn closed_by(&self, owner: u64) -> Result<(), Error> {
        self.file.closed_by(owner).await
    }

    /// Returns another owner's lock that conflicts with `wish`.
    ///
    /// Another client's use of an SQLite database in WAL mode looks exclusive. SQLite then waits for its turn.
    pub async fn test_lock(&self, wish: LockWish) -> Result<Option<LockHeld>, Error> {
        let (mut found, inode) = (self.find_conflict(wish).await?, self.file.inode);
        if self.marks_wal_use(&wish) {
            let foreign = found.as_mut().filter(|held| self.is_foreign(held));
            if self
                .core
                .attrs
                .shared_memory
                .count_attempt(inode, foreign.is_some())
            {
                tracing::warn!(
                    %inode,
                    "SQLite database refused: another mount has it open in WAL mode; \
                     use one mount at a time, or PRAGMA journal_mode=DELETE"
                );
            }
            foreign
                .into_iter()
                .for_each(|held| held.kind = LockKind::Exclusive);
        }
        Ok(found)
    }

    /// Returns a lock of any kind that another client holds on the one byte of `wish`.
    pub async fn foreign_lock(&self, wish: LockWish) -> Result<Option<LockHeld>, Error> {
        let kind = LockKind::Exclusive;
        let found = self.find_conflict(LockWish { kind, ..wish }).await?;
        Ok(found.filter(|held| self.is_foreign(held)))
    }

    /// Whether another client holds this lock.
    pub fn is_foreign(&self, held: &LockHeld) -> bool {
        held.owner.session != self.file.session().id
    }

    /// Returns the first lock that `owner` itself holds in `range`.
    pub async fn own_lock(&self, owner: u64, range: FileRange) -> Result<Option<LockHeld>, Error> {
        // The kernel reuses the owner's number before the release of its previous handle arrives.
        if self.file.locks.may_be_released(owner, self.number()) {
            self.file.finish_releases().await;
        }
        self.file.check_lost()?;
        Ok(self.file.own_lock(owner, range))
    }

    fn marks_wal_use(&self, wish: &LockWish) -> bool {
        self.core
            .attrs
            .shared_memory
            .marks_wal_use(self.file.inode, wish.range)
    }

    async fn find_conflict(&self, wish: LockWish) -> Result<Option<LockHeld>, Error> {
        if self.file.locks.conflict_may_end(&wish, self.number()) {
            self.file.finish_releases().await;
        }
        if let Some(found) = self.file.test_lock_here(&wish) {
            return Ok(found);
        }
        self.file.check_lost()?;
        self.file.hand_locks_over().await?;
        let inode = self.file.inode;
        let Reply { answer, .. } =
            ask!(self.core.master, "a test of a lock", test_lock(inode, wish)).await?;
        Ok(answer)
    }

    /// Flushes before a lock changes. An error does not block an unlock; the next close or fsync
    /// reports it.
    async fn send_dirty(&self) {
        if self.file.is_unsent()
            && let Err(error) = self.file.flush().await
        {
            tracing::debug!(inode = %self.file.inode, "flush before a lock change failed: {error}");
        }
    }
}
