//! Delegated locks: decided locally, and handed back to the master before another client may lock.

use super::{book::Book, change::is_unanswered};
use crate::{
    error::Error,
    file::state::{ALL, File},
};
use dfs_proto::{
    change::Change,
    error::FsError,
    extent::FileRange,
    session::{LockHeld, LockOwner, LockWish},
};
use futures::StreamExt;
use std::sync::atomic::Ordering;

impl File {
    /// Locks locally under a delegation; returns whether there was no conflict.
    pub(crate) fn lock_here(&self, handle: u64, wish: &LockWish) -> Option<bool> {
        self.here(|book| book.lock_here(handle, wish))
    }

    /// Unlocks locally under a delegation.
    pub(crate) fn unlock_here(&self, owner: u64, range: FileRange) -> Option<()> {
        self.here(|book| book.unlock_here(owner, range))
    }

    /// Returns a lock that conflicts with `wish`, under a delegation.
    pub(crate) fn test_lock_here(&self, wish: &LockWish) -> Option<Option<LockHeld>> {
        let session = self.session().id;
        let found = self.here(|book| book.test_here(wish))?;
        Some(found.map(|(number, span)| LockHeld {
            owner: LockOwner { session, number },
            range: span.range,
            kind: span.kind,
            pid: span.pid,
        }))
    }

    /// Returns an owner's first lock in `range`. The table tracks locks without a delegation too.
    pub(crate) fn own_lock(&self, number: u64, range: FileRange) -> Option<LockHeld> {
        let session = self.session().id;
        let span = self.locks.book.lock().first_of(number, range)?;
        Some(LockHeld {
            owner: LockOwner { session, number },
            range: span.range,
            kind: span.kind,
            pid: span.pid,
        })
    }

    fn here<T>(&self, act: impl FnOnce(&mut Book) -> Option<T>) -> Option<T> {
        if !self.locks.ever() || self.core.master.lease.left(self.core.now()).is_zero() {
            return None;
        }
        let state = self.state.lock();
        // Releasing the write lease hands the locks back to the master.
        match state.errors.is_lost() || !state.has_write_lease() || self.is_late(&state) {
            true => None,
            false => act(&mut self.locks.book.lock()),
        }
    }

    /// Accepts a delegation, which lasts while this client holds write lease `lease`.
    pub(super) fn keep_locks(&self, lease: u64) {
        let state = self.state.lock();
        if state.has_write_lease() && state.lease.granted() == lease && !state.errors.is_lost() {
            self.locks.book.lock().keep();
            self.locks.were_kept.store(true, Ordering::Relaxed);
        }
    }

    /// Has the kernel write back the mapped pages, if an owner is about to end an exclusive lock at the master.
    ///
    /// The kernel does that only while it drops them. Under a delegation, the recall does it.
    pub(crate) async fn write_back_before_unlock(&self, owner: u64, range: FileRange) {
        let is_exclusive = self.locks.book.lock().is_exclusive(owner, range);
        if is_exclusive
            && self.may_be_mapped()
            && self.here(|book| book.is_kept().then_some(())).is_none()
        {
            let blocked = self.core.cache_holder.forget_pages(self.inode, ALL);
            blocked.count().await;
        }
    }

    /// Hands delegated locks back to the master.
    pub(crate) async fn hand_locks_over(&self) -> Result<(), Error> {
        if !self.locks.ever() {
            return Ok(());
        }
        let _one = self.locks.handing_over.lock().await;
        let Some(held) = self.locks.book.lock().hand_over() else {
            return Ok(());
        };
        let session = self.session();
        let inode = self.inode;
        let nothing = held.is_empty();
        let handover = Change::Locks { inode, held };
        let handover = self.core.master.change(&session, handover).await;
        match handover {
            Ok(_) => {
                self.locks.book.lock().note_handed_over();
                Ok(())
            }
            Err(error) if is_unanswered(&error) => Err(error),
            // The file was closed meanwhile and had no locks.
            Err(Error::Refused(FsError::Stale(_))) if nothing => {
                self.locks.book.lock().note_handed_over();
                Ok(())
            }
            Err(error) => {
                if !session.ended.is_cancelled() {
                    // Other clients may hold conflicting locks by now.
                    tracing::error!(%inode, "lock handover rejected; ending the session: {error}");
                    self.core.master.end(&session);
                }
                Err(Error::SessionLost)
            }
        }
    }

    /// Records that the master has taken the file's locks, with their delegation.
    pub(crate) async fn lose_locks(&self) {
        // The master ignores a handover only until the client has noted the loss.
        let _none = self.locks.handing_over.lock().await;
        let mut book = self.locks.book.lock();
        book.losses += 1;
        book.note_handed_over();
        if book.any() {
            self.locks.note_lost();
        }
    }

    /// Retries [`File::hand_locks_over`] until it succeeds or the session ends.
    pub(crate) async fn give_up_locks(&self) {
        while let Err(error) = self.hand_locks_over().await {
            if !is_unanswered(&error) {
                return;
            }
            tracing::warn!(inode = %self.inode, "lock handover timed out; other mounts wait: {error}");
        }
    }
}
