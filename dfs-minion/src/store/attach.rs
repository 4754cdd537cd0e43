//! Adds drives to a running store, and removes them.

use super::{
    block::{Block, FileGuard, Phase},
    catalog::{Store, on_drive},
    drive::Drive,
    open::blocks_of,
    recover,
};
use dfs_proto::{
    error::BlockError,
    id::{BlockId, SessionId},
};
use std::{io, sync::Arc};

/// A drive whose blocks are recovered, and not yet served.
pub(crate) struct Scanned(Arc<Drive>, Vec<Block>);

impl Block {
    fn is_whole(&self) -> bool {
        let state = self.state.lock();
        state.phase == Phase::Sealed && !state.damaged
    }

    /// The session in the header of its file.
    pub(crate) async fn session(self: &Arc<Self>) -> Result<SessionId, BlockError> {
        let (own, block) = (Arc::clone(self), self.id);
        let read = move || recover::read_header(&*own.drive.disk.open(&own.file_name())?);
        let header = on_drive(&self.drive, block, read).await?.ok().flatten();
        let damaged = BlockError::Damaged { block, offset: 0 };
        header.map(|header| header.session).ok_or(damaged)
    }
}

impl Store {
    /// Recovers the blocks of a new or returning drive. Blocking.
    pub(crate) fn scan(&self, drive: Arc<Drive>) -> io::Result<Scanned> {
        let found = blocks_of(&drive, self.filesystem.get().copied())?;
        match drive.failed() {
            Some(why) => Err(io::Error::other(why.to_owned())),
            None => Ok(Scanned(drive, found)),
        }
    }

    /// Serves a drive. It replaces a failed one with the same path or id.
    pub(crate) async fn attach(&self, Scanned(drive, found): Scanned) {
        for earlier in self.drives() {
            if earlier.path == drive.path || earlier.id == drive.id {
                self.forget_drive(&earlier);
            }
        }
        self.adopt_all(found).await;
        self.drives.write().push(drive);
        self.rearranged.send_replace(());
    }

    pub(super) async fn adopt_all(&self, found: Vec<Block>) {
        for block in found {
            self.adopt(Arc::new(block)).await;
            tokio::task::consume_budget().await;
        }
    }

    /// Serves a returning replica, unless a working drive has one that is no worse.
    async fn adopt(&self, found: Arc<Block>) {
        let is_served = |block: &Arc<Block>| !block.is_gone() && block.in_service().is_ok();
        let present = {
            let mut blocks = self.blocks.write();
            let present = blocks.get(&found.id).cloned().filter(is_served);
            if present.is_none() {
                self.has_shards
                    .fetch_or(found.id.is_shard(), std::sync::atomic::Ordering::Relaxed);
                blocks.insert(found.id, Arc::clone(&found));
            }
            present
        };
        let needless = match present {
            None => return,
            Some(present) if present.is_whole() => found,
            Some(present) if found.is_whole() => {
                let _alone = FileGuard::of_any(&present).await;
                self.put(&found);
                present
            }
            // The file stays, and the next start chooses between the two.
            Some(_) => return found.uncount(),
        };
        needless.retire();
        let drive = Arc::clone(&needless.drive);
        // The next start finds a leftover too.
        let _ = on_drive(&drive, needless.id, move || needless.remove_duplicate()).await;
    }

    /// Stops serving a drive, and closes its files. Deletes nothing.
    pub(crate) fn detach(&self, drive: &Arc<Drive>) {
        self.forget_drive(drive);
        self.rearranged.send_replace(());
    }

    fn forget_drive(&self, drive: &Arc<Drive>) {
        drive.retire();
        self.drives.write().retain(|one| !Arc::ptr_eq(one, drive));
        let is_there = |_: &BlockId, block: &mut Arc<Block>| Arc::ptr_eq(&block.drive, drive);
        let gone = Vec::from_iter(self.blocks.write().extract_if(is_there));
        for (id, block) in &gone {
            self.opened.forget(*id);
            if block.replica().is_some_and(|replica| !replica.sealed) {
                self.abandoned.lock().push(*id);
            }
        }
    }

    /// Takes the open blocks that have left with a drive, and have not returned.
    pub(crate) fn take_abandoned(&self) -> Vec<BlockId> {
        let mut all = std::mem::take(&mut *self.abandoned.lock());
        all.retain(|block| self.replica(*block).is_none());
        all
    }
}
