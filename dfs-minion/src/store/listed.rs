//! Keeps each disk's list of sealed blocks current, and checks a listed block at its first use.

use super::{
    block::{Block, Phase, State},
    catalog::{Store, on_drive},
    holes::Sidecar,
    recover,
    sealed_list::Entry,
};
use crate::format::{BlockHeader, Trailer};
use dfs_host::disk::is_scarce;
use dfs_proto::error::BlockError;
use std::{io, sync::Arc};

impl State {
    /// The entry of an intact sealed block.
    pub(super) fn entry(&self) -> Option<Entry> {
        (self.phase == Phase::Sealed && !self.damaged).then_some(Entry {
            length: self.length,
            file_bytes: u32::try_from(self.file_bytes).ok()?,
            punched: self.punched(),
        })
    }
}

impl Block {
    /// Takes the block off its disk's list, before its file changes. Blocking.
    pub(super) fn unlist(&self) -> io::Result<()> {
        self.drive.sealed.lock().withdraw(self.id)
    }

    fn read_ends(&self) -> io::Result<(Option<BlockHeader>, Option<Trailer>, Sidecar)> {
        let file = self.drive.disk.open(&self.file_name())?;
        Ok((
            recover::read_header(&*file)?,
            recover::read_trailer(&*file, self.id)?,
            Sidecar::made(&*self.drive.disk, self.id)?,
        ))
    }
}

impl Store {
    /// Adds a sealed block to its disk's list. Blocking.
    pub(super) fn list(&self, block: &Block) {
        let (drive, mut list) = (&block.drive, block.drive.sealed.lock());
        if drive.failed().is_some() {
            return;
        }
        if list.needs_rewrite(drive.space.held().1) {
            let all = Vec::from_iter(
                self.blocks
                    .read()
                    .values()
                    .filter(|one| Arc::ptr_eq(&one.drive, drive))
                    .cloned(),
            );
            let at_rest = all.iter().filter_map(|one| {
                let state = one.state.lock();
                Some((one.id, state.entry().filter(|_| !state.changing)?))
            });
            if let Err(error) = list.rewrite(at_rest) {
                tracing::debug!(disk = drive.path, %error, "the list of sealed blocks was not rewritten");
            }
        }
        let entry = block.state.lock().entry();
        // The next start examines a block that the list lacks.
        let _ = entry.map(|entry| list.add(block.id, entry));
    }

    /// Checks the file of a block that only the list has described, and loads its holes.
    pub(super) async fn confirm(self: &Arc<Self>, block: &Arc<Block>) -> Result<(), BlockError> {
        if block.state.lock().listed.is_none() {
            return Ok(());
        }
        let (store, own) = (Arc::clone(self), Arc::clone(block));
        on_drive(&block.drive, block.id, move || store.confirm_blocking(&own)).await?
    }

    /// The file decides where it contradicts the entry. Fails if none of its bytes may be served.
    pub(super) fn confirm_blocking(&self, block: &Block) -> Result<(), BlockError> {
        let (id, before) = (block.id, block.replica());
        if block.state.lock().listed.is_none() {
            return Ok(());
        }
        let is_foreign = |header: BlockHeader| {
            header.block != id
                || self
                    .filesystem
                    .get()
                    .is_some_and(|ours| *ours != header.filesystem)
        };
        let (header, trailer, sidecar) = match block.read_ends() {
            _ if block.is_gone() => return Err(BlockError::NotHere(id)),
            Ok(ends) if !ends.0.is_some_and(is_foreign) => ends,
            Err(error) if is_scarce(&error) => {
                return Err(BlockError::Unavailable(error.to_string()));
            }
            unusable => {
                unusable
                    .err()
                    .inspect(|error| self.note_failed_read(block, error));
                block.in_service()?;
                self.distrust(block);
                return Err(BlockError::Damaged {
                    block: id,
                    offset: 0,
                });
            }
        };
        if header.is_none() || trailer.is_none() || matches!(sidecar, Sidecar::Rotten) {
            self.distrust(block);
        }
        let mut state = block.state.lock();
        if state.listed.take().is_some() {
            state.length = trailer.map_or(state.length, |trailer| trailer.length);
            (state.synced, state.holes) = (state.length, sidecar.into_list().map(Arc::new));
            drop(state);
            if block.replica() != before {
                self.changed.lock().insert(id);
                // The next start measures the file, and lists it anew.
                let _ = block.unlist();
            }
        }
        Ok(())
    }

    fn distrust(&self, block: &Block) {
        if !block.is_damaged() {
            self.note_damage(block);
            // The next start then recovers the file. Otherwise its first use finds the damage again.
            let _ = block.unlist();
        }
    }
}
