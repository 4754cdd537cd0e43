//! flock(2) and fcntl(2) locks through an open file.
//!
//! A lock is also a promise about bytes: whoever has it sees what was written under it elsewhere. So
//! what is dirty is sent before anything is unlocked or locked less, and a lock comes with the file
//! as it is then. Where the locks of a file are kept here nobody else has written, and what is dirty
//! is sent, as everything is that is known only here, before others may lock.
//!
//! The kernel reports the last close of a handle only after close(2) has returned. A conflict is
//! therefore reported only after the holder's client has finished its pending releases.

use crate::{error::Error, file, handle::OpenFile, link::Reply};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    id::SessionId,
    service::MasterClient,
    session::{LockHeld, LockKind, LockWish},
};
use std::time::Duration;

/// A waiter for whom there is no room at the master looks again after so long.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// What became of the file until it was locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Locked {
    /// The content is what this client knew, own writes included: cached pages are right.
    pub keep_cache: bool,
    /// Size or version differ from what this client last answered.
    pub attrs_changed: bool,
}

impl OpenFile {
    fn number(&self) -> u64 {
        *self.locks_as.get_or_init(|| self.file.locks.number())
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
            // Nobody else has written anything.
            true => Ok(Locked {
                keep_cache: true,
                attrs_changed: false,
            }),
            false => Err(FsError::Locked.into()),
        })
    }

    /// Locks if nobody else's lock is in the way (`Refused(Locked)`). Not to be dropped before it
    /// answers.
    pub async fn lock(&self, wish: LockWish) -> Result<Locked, Error> {
        // A late release of the owner's previous handle would remove the new lock.
        if self.file.locks.may_be_released(wish.owner, self.number()) {
            self.file.finish_releases().await;
        }
        if let Some(locked) = self.lock_here(wish) {
            return locked;
        }
        self.send_dirty().await;
        let (attr, source) = self.file.lock(self.number(), wish).await?;
        if wish.kind == LockKind::Shared && self.marks_wal_use(&wish) {
            // Another mount may have opened the database since SQLite's own F_GETLK.
            let kind = LockKind::Exclusive;
            if let Err(error) = self.test_lock(LockWish { kind, ..wish }).await {
                self.unlock(wish.owner, wish.range).await?;
                return Err(error);
            }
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
        match self.lock(wish).await {
            Err(error) if file::is_locked(&error) => match self.find_conflict(wish).await? {
                Some(_) => Err(error),
                None => self.lock(wish).await,
            },
            locked => locked,
        }
    }

    /// Whether [`OpenFile::lock`] failed because of somebody else's lock: it can be waited for.
    pub fn is_locked(error: &Error) -> bool {
        file::is_locked(error)
    }

    /// Waits until [`OpenFile::lock`] is worth another attempt, for as long as it takes; an error if
    /// the master cannot be reached, or if to wait would be a deadlock. To be dropped at will.
    pub async fn wait_for_lock(&self, wish: LockWish) -> Result<(), Error> {
        let room = self.core.lock_waits.acquire();
        match tokio::time::timeout(LOOK_AGAIN, room).await {
            Ok(Ok(_room)) => self.file.wait_for_lock(wish).await,
            Ok(Err(_)) => Err(Error::ShutDown),
            Err(_) => Ok(()),
        }
    }

    /// [`OpenFile::unlock`], if that asks nobody: what is dirty is sent before anybody else can lock.
    pub fn unlock_now(&self, owner: u64, range: FileRange) -> Option<()> {
        self.file.unlock_here(owner, range)
    }

    /// Unlocks what an owner has locked of a range; nothing is fine.
    pub async fn unlock(&self, owner: u64, range: FileRange) -> Result<(), Error> {
        if self.unlock_now(owner, range).is_some() {
            return Ok(());
        }
        self.send_dirty().await;
        self.file.unlock(owner, range).await
    }

    /// Whether an owner may have locked something of the file, through any handle.
    pub fn may_hold(&self, owner: u64) -> bool {
        self.file.locks.has(owner)
    }

    /// Whether anybody may have locked something of the file.
    pub fn may_be_locked(&self) -> bool {
        self.file.locks.any()
    }

    /// An owner closes the file, through any handle: all that it has locked of it is unlocked. What
    /// was written should have been flushed.
    pub async fn closed_by(&self, owner: u64) -> Result<(), Error> {
        self.file.closed_by(owner).await
    }

    /// A lock of somebody else that is in the way of `wish`.
    ///
    /// Fails with `NoLocks` if `wish` opens an SQLite database that another client uses in WAL mode.
    pub async fn test_lock(&self, wish: LockWish) -> Result<Option<LockHeld>, Error> {
        let found = self.find_conflict(wish).await?;
        let holder = found.map(|held| held.owner.session);
        let other = holder.filter(|holder| *holder != self.file.session().id);
        if let Some(session) = other.filter(|_| self.marks_wal_use(&wish)) {
            let inode = self.file.inode;
            tracing::warn!(
                %inode,
                %session,
                "SQLite database refused: another mount has it open in WAL mode; \
                 use one mount at a time, or PRAGMA journal_mode=DELETE"
            );
            return Err(FsError::NoLocks(format!("on WAL index {inode}")).into());
        }
        Ok(found)
    }

    fn marks_wal_use(&self, wish: &LockWish) -> bool {
        self.core
            .attrs
            .wal_indexes
            .marks_use(self.file.inode, wish.range)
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
        let test = |client: MasterClient, context, session: SessionId| async move {
            client.test_lock(context, session, inode, wish).await
        };
        let Reply { answer, .. } = self.core.master.ask("a test of a lock", test).await?;
        Ok(answer)
    }

    /// An error is noted at the file and told at its next close or fsync; who unlocks is not held
    /// up by it for ever.
    async fn send_dirty(&self) {
        if self.file.is_unsent()
            && let Err(error) = self.file.flush().await
        {
            tracing::debug!(inode = %self.file.inode, "not sent before a lock changed: {error}");
        }
    }
}
