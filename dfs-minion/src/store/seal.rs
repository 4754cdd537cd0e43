//! Closes, seals and drops blocks: fences the writer, writes the footer, removes the file.

use super::{
    block::{Block, Phase, State},
    catalog::{Store, on_drive},
    drive::{BLOCKS, Drive, is_full},
    holes,
    opened::Opened,
    speed,
    write::answer_with,
};
use crate::format::{Trailer, encode_index};
use dfs_host::disk::{DiskFile, is_scarce};
use dfs_proto::{
    block::ReplicaState, block_file::Index, checksum::Crc32c, error::BlockError, id::BlockId,
};
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

/// The inputs of a seal, captured under the block's lock.
struct SealPlan {
    file: Arc<dyn DiskFile>,
    index: Index,
    named: bool,
    /// The payload bytes that are not synced yet.
    unsynced: u32,
}

impl Store {
    /// Fences a block's writer, waits for pending writes and returns the replica's state. Also bars
    /// an absent block from creation.
    pub(crate) async fn close(&self, id: BlockId) -> Result<Option<ReplicaState>, BlockError> {
        self.bar_creation(id);
        let Some(block) = self.block(id) else {
            return Ok(None);
        };
        block.in_service()?;
        block.close().await;
        // A failed disk may still hold the block, so report an error rather than absence.
        block.in_service()?;
        Ok(block.replica())
    }

    /// Seals a block at `length`. Fails with `Short` if the replica is shorter.
    pub(crate) async fn seal(
        self: &Arc<Self>,
        id: BlockId,
        length: u32,
    ) -> Result<ReplicaState, BlockError> {
        self.bar_creation(id);
        let block = self.block(id).ok_or(BlockError::NotHere(id))?;
        match self.confirm(&block).await {
            // The replica's state shows the damage.
            Ok(()) | Err(BlockError::Damaged { .. }) => {}
            Err(error) => return Err(error),
        }
        let ended = self.end(&block, length).await;
        // A disk failure in the meantime voids the result.
        block.in_service()?;
        ended?;
        block.replica().ok_or(BlockError::NotHere(id))
    }

    /// Seals a local replica or an incoming copy.
    pub(super) async fn end(
        self: &Arc<Self>,
        block: &Arc<Block>,
        length: u32,
    ) -> Result<(), BlockError> {
        block.in_service()?;
        if let Some(seal_plan) = block.begin_seal(length).await? {
            let (store, ended) = (Arc::clone(self), Arc::clone(block));
            let job = move || store.finish_seal(&ended, seal_plan);
            let sealed = on_drive(&block.drive, block.id, job);
            // If the disk queue is full, the job never runs, so clear the busy state here.
            sealed.await.inspect_err(|_| block.remain_closed())??;
        }
        Ok(())
    }

    /// The blocking part of sealing. The block is closed, and no other job writes or syncs it.
    fn finish_seal(&self, block: &Block, seal_plan: SealPlan) -> Result<(), BlockError> {
        let is_coming = block.incoming.load(Ordering::Relaxed);
        let written = write_footer(block, &seal_plan).and_then(|bytes| {
            if !seal_plan.named && !is_coming {
                let synced = block.drive.disk.sync_folder(BLOCKS);
                synced.inspect_err(|error| fail_after_sync(block, error))?;
            }
            Ok(bytes)
        });
        match written {
            Ok(file_bytes) => {
                block.become_sealed(seal_plan.index.length(), file_bytes);
                let SealPlan { file, index, .. } = seal_plan;
                if !is_coming {
                    self.opened.keep(
                        block.id,
                        Arc::new(Opened {
                            disk: block.drive.id,
                            file,
                            index,
                        }),
                    );
                    self.list(block);
                }
                Ok(())
            }
            Err(error) => {
                let result = if let Err(failed) = block.in_service() {
                    failed
                } else if is_full(&error) {
                    block.drive.space.note_full();
                    BlockError::Full
                } else if is_scarce(&error) {
                    BlockError::Unavailable(error.to_string())
                } else {
                    block
                        .drive
                        .fail(&format!("a block cannot be sealed: {error}"));
                    BlockError::DiskFailed(block.id)
                };
                block.remain_closed();
                Err(result)
            }
        }
    }

    /// Like [`Store::drop_those`], but ignores newer orders.
    #[cfg(test)]
    pub(crate) async fn drop_blocks(self: &Arc<Self>, ids: &[BlockId]) -> Result<(), BlockError> {
        self.drop_those(ids, |_| true).await
    }

    /// Durably removes each replica for which `should_drop` holds just before its removal. Skips
    /// replicas that are absent or on a failed disk.
    pub(crate) async fn drop_those(
        self: &Arc<Self>,
        ids: &[BlockId],
        should_drop: impl Fn(&Block) -> bool,
    ) -> Result<(), BlockError> {
        let mut drives: Vec<Arc<Drive>> = Vec::new();
        let mut dropped = Vec::new();
        for id in ids {
            self.bar_creation(*id);
            // Abort any copy first, so that it cannot be installed after the drop.
            self.discard_copy(*id).await?;
            while let Some(block) = self.block(*id).filter(|block| block.in_service().is_ok()) {
                if !should_drop(&block) {
                    break;
                }
                block.begin_drop().await;
                if !self.has(&block) {
                    // A copy has replaced the replica meanwhile.
                    continue;
                }
                // Even a block with an unreadable file may have hole lists.
                dropped.push(*id);
                let (store, file) = (Arc::clone(self), Arc::clone(&block));
                on_drive(&block.drive, *id, move || store.remove_file(&file)).await??;
                self.forget(&block);
                if !drives.iter().any(|known| Arc::ptr_eq(known, &block.drive)) {
                    drives.push(Arc::clone(&block.drive));
                }
            }
        }
        for drive in drives {
            let id = ids.first().copied().unwrap_or(BlockId(0));
            let (synced, gone) = (Arc::clone(&drive), dropped.clone());
            on_drive(&drive, id, move || {
                let done = synced.disk.sync_folder(BLOCKS).and_then(|()| {
                    // Remove hole lists only after the sync: a block that reappears after a crash
                    // needs its list.
                    let mut lists = gone.iter();
                    lists.try_for_each(|block| holes::forget(&*synced.disk, *block))
                });
                done.map_err(|error| {
                    synced.fail(&format!("the folder of blocks cannot be synced: {error}"));
                    BlockError::DiskFailed(id)
                })
            })
            .await??;
        }
        Ok(())
    }

    pub(super) fn remove_file(&self, block: &Block) -> Result<(), BlockError> {
        self.opened.forget(block.id);
        match block.drive.disk.remove(&block.file_name()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                let why = format!("a block cannot be removed: {error}");
                block.drive.fail(&why);
                Err(BlockError::DiskFailed(block.id))
            }
            _ => {
                block.uncount();
                Ok(())
            }
        }
    }
}

impl Block {
    async fn close(&self) {
        self.until(|state| {
            if state.phase == Phase::Open {
                state.phase = Phase::Closed;
            }
            let busy = state.tail.as_ref().is_some_and(|tail| tail.writing);
            (!busy).then_some(())
        })
        .await;
    }

    /// Closes the block and prepares the seal. Returns `None` if it is already sealed at `length`.
    async fn begin_seal(&self, length: u32) -> Result<Option<SealPlan>, BlockError> {
        self.until(|state| {
            if state.phase == Phase::Open {
                state.phase = Phase::Closed;
            }
            (!state.is_busy()).then(|| self.seal_plan(state, length))
        })
        .await
    }

    fn seal_plan(&self, state: &mut State, length: u32) -> Result<Option<SealPlan>, BlockError> {
        let block = self.id;
        let has = state.length;
        match state.phase {
            Phase::Gone => return Err(BlockError::NotHere(block)),
            Phase::Sealed if has == length => return Ok(None),
            Phase::Sealed => return Err(BlockError::Sealed { block, length: has }),
            Phase::Open | Phase::Closed => {}
        }
        if has < length {
            return Err(BlockError::Short { block, length: has });
        }
        let tail = state.tail.as_mut().ok_or(BlockError::NotHere(block))?;
        // The file is created with the first piece.
        let file = tail.file.clone().ok_or(BlockError::NotHere(block))?;
        let index = tail.index.cut(length).ok_or_else(|| {
            BlockError::Malformed(format!("no piece of block {block} ends at {length}"))
        })?;
        tail.syncing = true;
        Ok(Some(SealPlan {
            file,
            index,
            named: tail.named,
            unsynced: length.saturating_sub(state.synced),
        }))
    }

    fn become_sealed(&self, length: u32, file_bytes: u64) {
        self.drive.load.note_stream(self.id, false);
        let mut state = self.state.lock();
        let before = std::mem::replace(&mut state.file_bytes, file_bytes);
        self.drive.space.recount(before, file_bytes);
        state.phase = Phase::Sealed;
        state.length = length;
        state.synced = length;
        let reach = state.reach();
        let tail = state.tail.take();
        self.wake_watchers(&state);
        drop(state);
        for waiter in tail.into_iter().flat_map(|tail| tail.waiters) {
            let short = BlockError::Short {
                block: self.id,
                length,
            };
            let result = if waiter.end <= length {
                Ok(reach)
            } else {
                Err(short)
            };
            answer_with(waiter.answer, result);
        }
    }

    fn remain_closed(&self) {
        let mut state = self.state.lock();
        if let Some(tail) = state.tail.as_mut() {
            tail.syncing = false;
            // Dropping the senders fails the pending syncs.
            tail.waiters.clear();
        }
        self.wake_watchers(&state);
    }

    pub(super) async fn begin_drop(&self) {
        self.until(|state| {
            if state.phase != Phase::Gone {
                state.phase = Phase::Closed;
            }
            let busy = state.is_busy();
            if !busy {
                state.phase = Phase::Gone;
                state.tail = None;
            }
            (!busy).then_some(())
        })
        .await;
    }

    pub(super) fn uncount(&self) {
        let bytes = std::mem::take(&mut self.state.lock().file_bytes);
        if bytes > 0 {
            self.drive.space.recount(bytes, 0);
            self.drive.space.count_block(false);
        }
    }
}

/// Takes the drive out of service after any failed sync. A retry could succeed although the data
/// was lost.
fn fail_after_sync(block: &Block, error: &io::Error) {
    let why = format!("a sync failed while sealing a block: {error}");
    block.drive.fail(&why);
}

/// Truncates the file after its last piece, writes the footer and syncs. Returns the file's length.
fn write_footer(block: &Block, seal_plan: &SealPlan) -> io::Result<u64> {
    let SealPlan { file, index, .. } = seal_plan;
    let sync = |units| {
        block
            .drive
            .timed(units, || file.sync())
            .inspect_err(|error| fail_after_sync(block, error))
    };
    let at = index.position_end();
    let longer = file.len()? > at;
    if longer {
        file.set_len(at)?;
    }
    if longer || seal_plan.unsynced > 0 {
        // Sync first: the footer asserts that all preceding data is intact and that nothing
        // follows.
        sync(speed::units(seal_plan.unsynced))?;
    }
    let starts = encode_index(index.starts());
    let trailer = Trailer {
        pieces: u32::try_from(index.pieces()).expect("bounded by PIECES_MAX"),
        length: index.length(),
        index: Crc32c::of(&starts),
    }
    .encode(block.id);
    file.write_at(&[&starts, &trailer], at)?;
    let end = at + (starts.len() + trailer.len()) as u64;
    // Release the space preallocated beyond the end.
    file.set_len(end)?;
    sync(1)?;
    Ok(end)
}
