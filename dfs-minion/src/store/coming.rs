//! Copies of sealed blocks on their way in.
//!
//! Nobody sees one before it is whole: it is written and read back under a name of its own, and then put
//! in the place of what was here of the block, damaged or short as that may be. Until then that is there
//! for whoever needs a part of it, and after a crash there is the one or the other.

use super::{
    block::{Block, Phase, Turn, file_name},
    catalog::{Store, on_drive},
    drive::{BLOCKS, is_full},
    holes,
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
    /// Begins a copy of a block of this length, on the disk where something of it is if there is room beside
    /// that. There must be none under way.
    pub(crate) fn begin_copy(
        &self,
        id: BlockId,
        session: SessionId,
        length: u32,
    ) -> Result<Arc<Block>, BlockError> {
        let here = self.block(id).filter(|block| !block.is_gone());
        let drive = match here {
            Some(here) if here.drive.has_room_beside(u64::from(length)) => Arc::clone(&here.drive),
            _ => Arc::clone(self.roomiest(id)?),
        };
        let copy = Arc::new(Block::unmade(id, drive, session));
        copy.coming.store(true, Ordering::Relaxed);
        self.coming.lock().insert(id, Arc::clone(&copy));
        Ok(copy)
    }

    /// Adds what follows to a copy.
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

    /// Ends a copy at `length`, reads it back, and puts it in its place, without what was given up of the
    /// block. `Damaged` if it is not what was written.
    pub(crate) async fn place_copy(
        self: &Arc<Self>,
        copy: &Arc<Block>,
        length: u32,
        given_up: GivenUp,
    ) -> Result<(), BlockError> {
        self.end(copy, length).await?;
        let turn = Turn::of_sealed(copy).await?;
        // A disk that failed may never end what it was asked for.
        let before = self
            .block(copy.id)
            .filter(|block| block.in_service().is_ok());
        let before = match before {
            Some(before) => Turn::of_any(&before).await,
            None => None,
        };
        let store = Arc::clone(self);
        let job = move || store.put_in_place(&turn, before, &given_up);
        on_drive(&copy.drive, copy.id, job).await?
    }

    /// Gives up the copy of a block that is under way, if there is one.
    pub(crate) async fn discard_copy(self: &Arc<Self>, id: BlockId) -> Result<(), BlockError> {
        let Some(copy) = self.coming.lock().remove(&id) else {
            return Ok(());
        };
        copy.begin_drop().await;
        let (store, file) = (Arc::clone(self), Arc::clone(&copy));
        on_drive(&copy.drive, id, move || store.remove_file(&file)).await?
    }

    /// `before` is the turn at what is there, if there is something.
    fn put_in_place(
        &self,
        copy: &Turn,
        before: Option<Turn>,
        given_up: &GivenUp,
    ) -> Result<(), BlockError> {
        let (copy, id) = (copy.block(), copy.block().id);
        let damaged = BlockError::Damaged {
            block: id,
            offset: 0,
        };
        let back = self.read_back(copy).ok_or(damaged)?;
        if !self.takes(copy) {
            return Err(BlockError::NotHere(id));
        }
        let holes = holes::of(&back.index, given_up.count, &given_up.ranges);
        let has_holes = holes != holes::of(&back.index, 0, &[]);
        let disk = &*copy.drive.disk;
        // The list is there before the file that it is of: zeros that stand for what was given up must
        // never be taken for data.
        let listed = match has_holes {
            true => holes::begin(disk, id, &holes),
            false => holes::forget(disk, id),
        };
        let renamed = listed.and_then(|()| disk.rename(&copy.file_name(), &file_name(id)));
        renamed.map_err(|error| {
            // Nothing has changed, and who gives it up removes its file.
            self.coming.lock().insert(id, Arc::clone(copy));
            copy.judge(error.into())
        })?;
        copy.coming.store(false, Ordering::Relaxed);
        let broken = |error| {
            let why = format!("a copy cannot be put in its place: {error}");
            copy.drive.fail(&why);
        };
        if let Err(error) = disk.sync_folder(BLOCKS) {
            broken(error);
        } else if has_holes
            && let Err(error) = holes::again(&copy.drive, id, &*back.file, &back.index, &holes)
        {
            match is_full(&error) {
                // The list stays, and its holes are made at the next start.
                true => copy.drive.note_full(),
                false => broken(error),
            }
        }
        if has_holes {
            let len = back.file.len().unwrap_or(back.index.position_end());
            copy.recount(len.saturating_sub(holes::freed(&back.index, &holes)));
            copy.set_holes(Arc::new(holes));
        }
        self.opened.forget(id);
        // Nothing is given up for a copy whose disk has failed meanwhile: the next start finds the better one.
        copy.in_service()?;
        if let Some(replaced) = self.put(copy) {
            replaced.retire();
            if !Arc::ptr_eq(&replaced.drive, &copy.drive) {
                replaced.remove_second();
            }
        }
        // Who opened the file of what was there keeps it no longer.
        self.opened.forget(id);
        drop(before);
        copy.in_service()
    }

    /// Whether a copy is still to come; from then on nobody can give it up.
    fn takes(&self, copy: &Arc<Block>) -> bool {
        match self.coming.lock().entry(copy.id) {
            Entry::Occupied(coming) if Arc::ptr_eq(coming.get(), copy) => {
                coming.remove();
                true
            }
            _ => false,
        }
    }
}

impl Block {
    /// Removes the file of a replica for which another disk has a better one, unless its disk is out of
    /// service. What is left is found at the next start.
    pub(super) fn remove_second(&self) {
        if self.in_service().is_err() {
            return;
        }
        let disk = &*self.drive.disk;
        let removed = disk.remove(&file_name(self.id));
        let removed = removed.and_then(|()| holes::forget(disk, self.id));
        let (block, on) = (self.id.0, &self.drive.path);
        tracing::info!(block, disk = %on, ?removed, "another disk has a better replica");
    }

    /// Another is in its place.
    fn retire(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Gone;
        let tail = state.tail.take();
        self.tell(&state);
        drop(state);
        drop(tail);
        self.uncount();
    }
}
