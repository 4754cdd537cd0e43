//! POSIX lock and flock(2) requests, including blocking waits, which have no deadline.
//!
//! A flock(2) lock is a lock of [`FLOCK_RANGE`] with an owner of its own.

use super::{
    lmdb::Lmdb,
    shared::{Adapter, HeldFile, asked, done, invalidate},
};
use crate::{
    metrics::Verb,
    record::Record,
    requests::{
        answer::{self, Request as Asked},
        caller::Caller,
    },
};
use dfs_client::{Error, Locked, OpenFile};
use dfs_proto::{
    extent::FileRange,
    session::{FLOCK_RANGE, LOCK_END_MAX, LockHeld, LockKind, LockWish},
};
use fuser::{Errno, FileHandle, INodeNo, LockOwner, ReplyEmpty, ReplyLock, RequestId};
use std::{pin::pin, sync::Arc};
use tokio::sync::{RwLock, RwLockReadGuard};

/// A decoded lock request.
pub(super) enum Wanted {
    Lock(LockWish),
    Unlock(u64, FileRange),
}

impl Wanted {
    /// Decodes a POSIX lock request; `last` is inclusive. Returns `None` for an invalid range or
    /// kind.
    pub(super) fn of(
        owner: LockOwner,
        (start, last): (u64, u64),
        kind: i32,
        pid: u32,
    ) -> Option<Wanted> {
        let end = last.checked_add(1).filter(|end| *end <= LOCK_END_MAX)?;
        Wanted::new(owner.0, FileRange { start, end }, kind, pid)
    }

    /// A flock(2) request; `None` for an unknown kind.
    pub(super) fn flock(held: &HeldFile, owner: LockOwner, kind: i32, pid: u32) -> Option<Wanted> {
        Wanted::new(held.file.flock_owner(owner.0), FLOCK_RANGE, kind, pid)
    }

    fn new(owner: u64, range: FileRange, kind: i32, pid: u32) -> Option<Wanted> {
        let kind = match kind {
            libc::F_RDLCK => LockKind::Shared,
            libc::F_WRLCK => LockKind::Exclusive,
            libc::F_UNLCK => return Some(Wanted::Unlock(owner, range)),
            _ => return None,
        };
        Some(Wanted::Lock(LockWish {
            owner,
            range,
            kind,
            pid,
        }))
    }
}

impl Adapter {
    /// F_GETLK. With F_UNLCK, F_OFD_GETLK asks for the caller's own lock.
    pub(super) fn test_lock(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        wanted: Option<Wanted>,
        reply: ReplyLock,
    ) {
        if self.past.holds(handle) {
            return reply.locked(0, 0, libc::F_UNLCK, 0);
        }
        let asked = asked(Verb::Getlk, inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        let Some(wanted) = wanted else {
            return reply.error(Errno::EINVAL);
        };
        let (range, pid) = match wanted {
            Wanted::Lock(wish) => (wish.range, wish.pid),
            Wanted::Unlock(_, range) => (range, 0),
        };
        let work = async move {
            match wanted {
                Wanted::Lock(wish) => held.file.test_lock(wish).await,
                Wanted::Unlock(owner, range) => held.file.own_lock(owner, range).await,
            }
        };
        self.answers
            .later(asked, reply, work, move |reply, found| match found {
                Some(LockHeld {
                    range, kind, pid, ..
                }) => reply.locked(range.start, range.end - 1, to_kernel(kind), pid),
                None => reply.locked(range.start, range.end - 1, libc::F_UNLCK, pid),
            });
    }

    /// F_SETLK, F_SETLKW and flock(2). `waits` names the request if it blocks on a conflict.
    pub(super) fn set_lock(
        &self,
        inode: INodeNo,
        handle: FileHandle,
        wanted: Option<Wanted>,
        waits: Option<RequestId>,
        reply: ReplyEmpty,
    ) {
        if self.past.holds(handle) {
            return reply.ok();
        }
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        match wanted {
            Some(Wanted::Lock(wish)) => {
                self.lock(asked(Verb::Lock, inode), (handle, held), wish, waits, reply)
            }
            Some(Wanted::Unlock(owner, range)) => {
                let asked = asked(Verb::Unlock, inode);
                if held.file.unlock_now(owner, range).is_some() {
                    self.answers.metrics.hit(asked);
                    return reply.ok();
                }
                let work = async move { held.file.unlock(owner, range).await };
                self.answers.later(asked, reply, work, done);
            }
            None => reply.error(Errno::EINVAL),
        }
    }

    fn lock(
        &self,
        asked: Asked,
        (handle, held): (FileHandle, Arc<HeldFile>),
        wish: LockWish,
        waits: Option<RequestId>,
        reply: ReplyEmpty,
    ) {
        held.file.set_reports_closes(held.flushes);
        let lmdb = self.lmdb(&held, wish);
        let known = match &lmdb {
            Some(lmdb) => lmdb.check_turn().err().map(Err),
            None => held.file.lock_now(wish),
        };
        match known {
            Some(Ok(_)) => {
                self.answers.metrics.hit(asked);
                return reply.ok();
            }
            Some(Err(error)) if waits.is_none() || lmdb.is_some() => {
                return self.answers.refuse(asked, reply, &error);
            }
            _ => {}
        }
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let Some(request) = waits else {
            let work = async move {
                let locked = match lmdb {
                    Some(lmdb) => Box::pin(lmdb.try_lock()).await?,
                    None => held.file.try_lock(wish).await?,
                };
                dfs.catch_up().await;
                invalidate(asked.inode, invalidator, locked).await;
                Ok(())
            };
            return self.answers.later(asked, reply, work, done);
        };
        self.await_lock((asked, request), (handle, held), (wish, lmdb), reply);
    }

    fn await_lock(
        &self,
        (asked, request): (Asked, RequestId),
        (handle, held): (FileHandle, Arc<HeldFile>),
        (wish, lmdb): (LockWish, Option<Lmdb>),
        reply: ReplyEmpty,
    ) {
        let (dfs, invalidator) = (self.dfs.clone(), self.invalidator.clone());
        let caller = self.answers.interrupts.register(request);
        let row = self.answers.unanswered(asked);
        let metrics = self.answers.metrics.clone();
        metrics.untimed(asked);
        let attempts = self.lock_attempts.clone();
        let record = self.dfs.journal().write(&Record::LockWait {
            request: request.0,
            inode: asked.inode,
            handle: handle.0,
            wish,
        });
        self.answers.spawn_unbounded(async move {
            let mut locking = pin!(async {
                let granted = lock_or_wait(&held.file, wish, &caller, &attempts).await?;
                if let Some(lmdb) = lmdb.filter(|_| granted.is_some()) {
                    Box::pin(lmdb.admit()).await?;
                }
                if granted.is_some() {
                    dfs.catch_up().await;
                }
                Ok(granted)
            });
            // The kernel interrupts a lock request for each signal, so /proc needs no polls until then.
            let ending = async {
                caller.interrupted().await;
                caller.ending().await;
            };
            let outcome = tokio::select! {
                biased;
                outcome = &mut locking => outcome,
                () = ending => {
                    reply.error(Errno::EINTR);
                    drop((row, record));
                    // The client releases a lock that arrives after its handle was closed.
                    return drop(locking.await);
                }
            };
            match outcome {
                Ok(Some((locked, _attempt))) => {
                    invalidate(asked.inode, invalidator, locked).await;
                    reply.ok();
                    drop(record);
                }
                Ok(None) => reply.error(Errno::EINTR),
                Err(error) => answer::refuse(&metrics, asked, reply, &error),
            }
        });
    }
}

/// Waits until the lock is granted; `None` if a signal interrupts the caller.
async fn lock_or_wait<'a>(
    file: &OpenFile,
    wish: LockWish,
    caller: &Caller,
    attempts: &'a RwLock<()>,
) -> Result<Option<(Locked, RwLockReadGuard<'a, ()>)>, Error> {
    let mut waits = file.expects_conflict(&wish);
    loop {
        if std::mem::replace(&mut waits, true) {
            tokio::select! {
                waited = file.wait_for_lock(wish) => waited?,
                () = caller.interrupted() => return Ok(None),
            }
        }
        let attempt = tokio::select! {
            biased;
            attempt = attempts.read() => attempt,
            () = caller.interrupted() => return Ok(None),
        };
        // An attempt is never cancelled, so an interrupted caller gains no lock.
        match file.lock(wish).await {
            Err(error) if OpenFile::is_locked(&error) => {}
            locked => return locked.map(|locked| Some((locked, attempt))),
        }
        // As on a local disk, a flock conversion drops the old lock, so two upgrades cannot deadlock.
        if wish.range == FLOCK_RANGE && file.may_hold(wish.owner) {
            file.unlock(wish.owner, FLOCK_RANGE).await?;
        }
    }
}

fn to_kernel(kind: LockKind) -> i32 {
    match kind {
        LockKind::Shared => libc::F_RDLCK,
        LockKind::Exclusive => libc::F_WRLCK,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_translated_to_the_byte() {
        let of = |start, last, kind| Wanted::of(LockOwner(7), (start, last), kind, 9);
        let Some(Wanted::Lock(wish)) = of(3, 3, libc::F_RDLCK) else {
            panic!("a lock");
        };
        assert_eq!(wish.range, FileRange { start: 3, end: 4 });
        assert_eq!((wish.kind, wish.owner, wish.pid), (LockKind::Shared, 7, 9));
        let to_the_end = of(0, i64::MAX as u64, libc::F_UNLCK);
        let Some(Wanted::Unlock(7, range)) = to_the_end else {
            panic!("an unlock");
        };
        assert_eq!(range, FileRange::of(0, LOCK_END_MAX));
        assert!(of(0, u64::MAX, libc::F_WRLCK).is_none());
        assert!(of(0, 1 << 63, libc::F_WRLCK).is_none());
        assert!(of(0, 1, 77).is_none());
    }
}
