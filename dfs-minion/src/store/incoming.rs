//! Stages incoming copies of sealed blocks and installs them atomically.
//!
//! A copy is written and read back under a temporary name, invisible to readers. It then replaces
//! any damaged or short local replica, which stays readable until then. A crash leaves either the
//! old replica or the new one.

use super::{
    block::{Block, FileGuard, Phase, file_name},
    catalog::{Store, on_drive},
    choice::Destination,
    drive::{BLOCKS, Drive, is_full},
    holes,
    load::Work,
    opened::Opened,
    write::Accepted,
};
use bytes::Bytes;
use dfs_proto::{
    block::Piece,
    error::BlockError,
    id::{BlockId, SessionId},
    service::GivenUp,
};
use std::{
    collections::hash_map::Entry,
    sync::{Arc, atomic::Ordering},
};

impl Store {
    /// Starts a copy, preferring the drive of an existing replica if both fit. No other copy of the
    /// block may be in progress. The drive counts the copy while the second result lives.
    pub(crate) fn begin_copy(
        &self,
        (id, length): (BlockId, u32),
        session: SessionId,
        destination: Destination,
    ) -> Result<(Arc<Block>, Arc<()>), BlockError> {
        let here = self
            .block(id)
            .filter(|block| !block.is_gone() && destination != Destination::OnlySlow);
        let occupy = |drive: Arc<Drive>| (drive.load.begin_copy(), drive);
        let (counted, drive) = match here {
            Some(here) if here.drive.has_room_beside(u64::from(length)) => {
                occupy(Arc::clone(&here.drive))
            }
            _ => self.choose((id, length), destination, occupy)?,
        };
        let copy = Arc::new(Block::unmade(id, drive, session));
        copy.incoming.store(true, Ordering::Relaxed);
        self.incoming.lock().insert(id, Arc::clone(&copy));
        Ok((copy, counted))
    }

    /// Appends the next pieces to a copy.
    pub(crate) async fn append_to_copy(
        &self,
        copy: &Arc<Block>,
        session: SessionId,
        pieces: &[Piece],
        bytes: &Bytes,
    ) -> Result<(), BlockError> {
        let block = copy.id;
        let header = self.header(block, session)?;
        match copy.accept(session, &header, pieces, bytes, false)? {
            Accepted::Queued(pending) => copy.settled(pending).await.map(drop),
            Accepted::Early { length } => Err(BlockError::Gap { block, length }),
            Accepted::Repeat { accepted } => Err(BlockError::Conflict {
                block,
                offset: accepted,
            }),
        }
    }

    /// Seals a copy at `length`, reads it back, installs it and punches its holes. Fails with
    /// `Damaged` if the read-back differs.
    pub(crate) async fn place_copy(
        self: &Arc<Self>,
        copy: &Arc<Block>,
        length: u32,
        given_up: GivenUp,
        work: Work,
    ) -> Result<(), BlockError> {
        self.end(copy, length).await?;
        let back = self.read_back(copy, work).await?;
        let turn = FileGuard::of_sealed(copy).await?;
        // Do not wait for a replica on a failed disk: its I/O may never complete.
        let before = self
            .block(copy.id)
            .filter(|block| block.in_service().is_ok());
        let before = match before {
            Some(before) => FileGuard::of_any(&before).await,
            None => None,
        };
        let store = Arc::clone(self);
        let job = move || store.install((&turn, &back), before, &given_up);
        on_drive(&copy.drive, copy.id, job).await?
    }

    /// Aborts the block's copy in progress, if any.
    pub(crate) async fn discard_copy(self: &Arc<Self>, id: BlockId) -> Result<(), BlockError> {
        let Some(copy) = self.incoming.lock().remove(&id) else {
            return Ok(());
        };
        copy.begin_drop().await;
        let (store, file) = (Arc::clone(self), Arc::clone(&copy));
        on_drive(&copy.drive, id, move || store.remove_file(&file)).await?
    }

    /// Installs a verified copy. `before` guards the existing replica, if any.
    fn install(
        &self,
        (copy, back): (&FileGuard, &Opened),
        before: Option<FileGuard>,
        given_up: &GivenUp,
    ) -> Result<(), BlockError> {
        let (copy, id) = (copy.block(), copy.block().id);
        if !self.claim_copy(copy) {
            return Err(BlockError::NotHere(id));
        }
        let holes = holes::of(&back.index, given_up.count, &given_up.ranges);
        let has_holes = holes != holes::of(&back.index, 0, &[]);
        let disk = &*copy.drive.disk;
        // Persist the hole list before the rename, so that placeholder zeros are never read as
        // data.
        let replaces = disk.open(&file_name(id)).is_ok();
        let unlisted = if replaces { copy.unlist() } else { Ok(()) };
        let listed = unlisted.and_then(|()| match has_holes {
            true => holes::begin_list(disk, id, &holes),
            false => holes::forget(disk, id),
        });
        let renamed = listed.and_then(|()| disk.rename(&copy.file_name(), &file_name(id)));
        renamed.map_err(|error| {
            // Nothing has changed. Register the copy again, so that `discard_copy` removes its
            // file.
            self.incoming.lock().insert(id, Arc::clone(copy));
            copy.judge(error.into())
        })?;
        copy.incoming.store(false, Ordering::Relaxed);
        let broken = |error| {
            let why = format!("a copy cannot be installed: {error}");
            copy.drive.fail(&why);
        };
        if let Err(error) = disk.sync_folder(BLOCKS) {
            broken(error);
        } else if has_holes
            && let Err(error) = holes::again(&copy.drive, id, &*back.file, &back.index, &holes)
        {
            match is_full(&error) {
                // The list stays, and the next start punches its holes.
                true => copy.drive.space.note_full(),
                false => broken(error),
            }
        }
        if has_holes {
            let len = back.file.len().unwrap_or(back.index.position_end());
            copy.recount(len.saturating_sub(holes::freed(&back.index, &holes)));
            copy.set_holes(Arc::new(holes));
        }
        self.opened.forget(id);
        // Retain the old replica if the copy's disk has failed meanwhile. The next start picks the
        // better one.
        copy.in_service()?;
        if let Some(before) = &before {
            let order = before.block().state.lock().order;
            copy.note_order(order);
        }
        if let Some(replaced) = self.put(copy) {
            replaced.retire();
            if !Arc::ptr_eq(&replaced.drive, &copy.drive) {
                replaced.remove_duplicate();
            }
        }
        // Evict again: a reader may have cached the old file meanwhile.
        self.opened.forget(id);
        self.list(copy);
        drop(before);
        copy.in_service()
    }

    /// Claims a copy for installation, after which it cannot be aborted. Returns false if it
    /// already was.
    fn claim_copy(&self, copy: &Arc<Block>) -> bool {
        match self.incoming.lock().entry(copy.id) {
            Entry::Occupied(incoming) if Arc::ptr_eq(incoming.get(), copy) => {
                incoming.remove();
                true
            }
            _ => false,
        }
    }
}

impl Block {
    /// Removes a duplicate replica that a better one on another disk supersedes. Skips a disk that
    /// is out of service; the next start finds any leftovers.
    pub(super) fn remove_duplicate(&self) {
        if self.in_service().is_err() {
            return;
        }
        let disk = &*self.drive.disk;
        let removed = disk.remove(&file_name(self.id));
        let removed = removed.and_then(|()| holes::forget(disk, self.id));
        let (block, on) = (self.id.0, &self.drive.path);
        if removed.is_err() || !(self.drive.drains() || self.drive.is_fast()) {
            tracing::info!(block, disk = %on, ?removed, "duplicate dropped: another disk has a better replica");
        }
    }

    /// Marks a replaced replica as gone.
    pub(super) fn retire(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Gone;
        let tail = state.tail.take();
        self.wake_watchers(&state);
        drop(state);
        drop(tail);
        self.uncount();
    }
}
