//! Makes mounts take turns with an LMDB database, whose lock file is shared memory.
//!
//! Each process first tries an exclusive lock on byte 0. If that succeeds, it rebuilds the shared memory.
//! It then holds a shared lock on that byte. The mount delays the first attempt until the turn is its
//! own, and otherwise refuses the shared lock. Mounts that only read need no turns among themselves.

use super::shared::{Adapter, HeldFile, invalidate};
use crate::{
    caches::Invalidator,
    requests::{handles::Handles, retries},
};
use dfs_client::{Dfs, Error, Locked, OpenFile};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    id::InodeId,
    name::Name,
    session::{LockHeld, LockKind, LockWish},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

const IN_USE: FileRange = FileRange { start: 0, end: 1 };

/// The mount adds a shared lock on this byte for a process that may write. The file's close releases it.
const WRITING: FileRange = FileRange {
    start: 1 << 62,
    end: (1 << 62) + 1,
};

/// `MDB_MAGIC`, which follows the header of a data file's first page.
const MAGIC: [u8; 4] = 0xBEEF_C0DE_u32.to_ne_bytes();

/// The wait for a turn, which equals that of SQLite.
const TURN_WAIT: Duration = Duration::from_secs(10);
const POLL_MIN: Duration = Duration::from_millis(5);

/// A request for byte 0 of a file that is named like LMDB's lock file.
pub(super) struct Lmdb {
    dfs: Dfs,
    invalidator: Invalidator,
    files: Arc<Handles<HeldFile>>,
    held: Arc<HeldFile>,
    data: (InodeId, Name),
    thread: u32,
    wish: LockWish,
}

impl Adapter {
    pub(super) fn lmdb(&self, held: &Arc<HeldFile>, wish: LockWish) -> Option<Lmdb> {
        let data = (wish.range == IN_USE).then(|| self.dfs.lmdb_data(held.file.inode()))??;
        Some(Lmdb {
            dfs: self.dfs.clone(),
            invalidator: self.invalidator.clone(),
            files: self.files.clone(),
            held: held.clone(),
            data,
            thread: retries::thread(),
            wish,
        })
    }
}

impl Lmdb {
    /// Serves F_SETLK: the first attempt, or the downgrade after it.
    pub(super) async fn try_lock(&self) -> Result<Locked, Error> {
        let (file, since) = (&self.held.file, Instant::now());
        if self.wish.kind == LockKind::Shared {
            self.mark_writer(self.writes().await?).await?;
            return file.try_lock(self.wish).await;
        }
        loop {
            let refusal = match file.try_lock(self.wish).await {
                Err(error) if OpenFile::is_locked(&error) => error,
                locked => return locked,
            };
            let Some(writes) = self.writes().await? else {
                return Err(refusal);
            };
            // Without a holder to join, the caller must get the lock and rebuild the memory.
            let holder = file.test_lock(self.wish).await?;
            if holder.is_some()
                && !self.excludes(holder, writes).await?
                && self.join(writes).await?
            {
                self.held.has_joined.store(true, Ordering::Relaxed);
                return Err(refusal);
            }
            if since.elapsed() >= TURN_WAIT {
                self.held.has_no_turn.store(true, Ordering::Relaxed);
                return Err(refusal);
            }
            sleep(POLL_MIN + since.elapsed() / 50).await;
        }
    }

    /// Takes the shared lock ahead of the caller, so that the turn cannot end before its next request.
    async fn join(&self, writes: bool) -> Result<bool, Error> {
        let file = &self.held.file;
        match file
            .try_lock(LockWish {
                kind: LockKind::Shared,
                ..self.wish
            })
            .await
        {
            Err(error) if OpenFile::is_locked(&error) => return Ok(false),
            locked => invalidate(file.inode(), self.invalidator.clone(), locked?).await,
        }
        self.mark_writer(Some(writes)).await?;
        let holder = file.test_lock(self.wish).await?;
        let has_joined = holder.is_some() && !self.excludes(holder, writes).await?;
        if !has_joined {
            file.unlock(self.wish.owner, WRITING).await?;
            file.unlock(self.wish.owner, IN_USE).await?;
        }
        Ok(has_joined)
    }

    /// Refuses the shared lock after a wait in vain. The memory is not rebuilt, even if the other mount has left.
    pub(super) fn check_turn(&self) -> Result<(), Error> {
        match self.held.has_no_turn.swap(false, Ordering::Relaxed) {
            true => Err(self.refusal()),
            false => Ok(()),
        }
    }

    /// Checks the shared lock of F_SETLKW. After a handover, this process has not seen the first attempt.
    pub(super) async fn admit(&self) -> Result<(), Error> {
        if self.held.has_joined.swap(false, Ordering::Relaxed) {
            return Ok(());
        }
        let Some(writes) = self.writes().await? else {
            return Ok(());
        };
        self.mark_writer(Some(writes)).await?;
        let holder = self
            .held
            .file
            .test_lock(LockWish {
                kind: LockKind::Exclusive,
                ..self.wish
            })
            .await?;
        if !self.excludes(holder, writes).await? {
            return Ok(());
        }
        self.held.file.closed_by(self.wish.owner).await?;
        Err(self.refusal())
    }

    fn refusal(&self) -> Error {
        let inode = self.held.file.inode();
        tracing::warn!(%inode, "LMDB database refused: another mount has it open; only readers can use several mounts at once");
        FsError::NoLocks(format!("on LMDB's lock file {inode}")).into()
    }

    /// Whether the caller may write the database; `None` if there is none.
    async fn writes(&self) -> Result<Option<bool>, Error> {
        let (parent, name) = &self.data;
        let is_certain = name.as_bytes() == b"data.mdb";
        let data = match self.dfs.lookup_pinned(*parent, name).await {
            Ok((_, Some(data))) => data,
            Ok(_) | Err(Error::Refused(_)) => return Ok(is_certain.then_some(true)),
            Err(error) => return Err(error),
        };
        if !is_certain && !data.read(0, 32).await?.as_chunks().0.contains(&MAGIC) {
            return Ok(None);
        }
        // Only a reader opens the data file right before the lock file. Handles are in the order of their opens.
        let mut reads = false;
        self.files.each(|held| {
            if held.opener == self.thread && !Arc::ptr_eq(held, &self.held) {
                reads = held.file.inode() == data.inode() && !held.writes;
            }
        });
        Ok(Some(!reads || self.thread == 0))
    }

    async fn mark_writer(&self, writes: Option<bool>) -> Result<(), Error> {
        if writes == Some(true) {
            self.held
                .file
                .try_lock(LockWish {
                    range: WRITING,
                    kind: LockKind::Shared,
                    ..self.wish
                })
                .await?;
        }
        Ok(())
    }

    /// Whether this holder of byte 0 excludes the caller. The master names one of another mount if there is any.
    async fn excludes(&self, holder: Option<LockHeld>, writes: bool) -> Result<bool, Error> {
        let file = &self.held.file;
        Ok(match holder.filter(|held| file.is_foreign(held)) {
            None => false,
            Some(held) if writes || held.kind == LockKind::Exclusive => true,
            Some(_) => file
                .foreign_lock(LockWish {
                    range: WRITING,
                    ..self.wish
                })
                .await?
                .is_some(),
        })
    }
}
