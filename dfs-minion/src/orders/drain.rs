//! Empties the draining disks: moves each sealed replica to another disk of this minion.
//!
//! A move is a copy from the minion itself, so the old file goes only after the new one is read back.
//! The master sees no change, except that it has the writers seal their open blocks.

use super::{Orders, RETRY, TIMEOUT, copy};
use crate::store::Drive;
use dfs_proto::{error::BlockError, id::BlockId, minion::DrainObstacle, timing::BLOCK_COPY_MAX};
use std::sync::Arc;
use tokio::time::{sleep, timeout};

impl Orders {
    /// Never returns.
    pub(crate) async fn drain_disks(self: Arc<Self>) {
        let mut rearranged = self.store.rearranged.subscribe();
        loop {
            let mut draining = self.store.drives();
            draining.retain(|drive| drive.drains());
            for drive in &draining {
                let mut obstacle = None;
                for block in self.store.blocks_on(drive) {
                    obstacle = obstacle.max(self.relocate(drive, block).await.err());
                }
                *drive.obstacle.lock() = obstacle;
            }
            match draining.is_empty() {
                true => drop(rearranged.changed().await),
                false => sleep(RETRY).await,
            }
        }
    }

    /// Skips a replica that is open, or that an order copies.
    async fn relocate(&self, drive: &Arc<Drive>, id: BlockId) -> Result<(), DrainObstacle> {
        let block = self.store.block(id);
        let block = block.filter(|block| drive.drains() && Arc::ptr_eq(&block.drive, drive));
        let Some((block, replica)) = block.zip(self.store.replica(id)) else {
            return Ok(());
        };
        if replica.damaged {
            return Err(DrainObstacle::Unreadable);
        }
        let fits = |other: &Arc<Drive>| other.takes_new() && other.room().1 > replica.length.into();
        if !self.store.drives().iter().any(fits) {
            return Err(DrainObstacle::NoSpace);
        }
        // The master collects an empty block soon.
        if !replica.sealed || replica.length == 0 || !self.copied.lock().insert(id) {
            return Ok(());
        }
        let moving = copy::relocate(&self.store, &self.pace, &block, replica.length);
        let moved = timeout(BLOCK_COPY_MAX, moving).await;
        if !matches!(moved, Ok(Ok(_))) {
            tracing::debug!(block = %id, ?moved, "a replica was not moved");
            // The next start removes a leftover.
            let _ = timeout(TIMEOUT, self.store.discard_copy(id)).await;
        }
        self.copied.lock().remove(&id);
        // A punch or a drop may have reached only the old file. The master then repeats it.
        self.store.requeue_changed([id]);
        match moved {
            Ok(Err(copy::CopyError::Here(BlockError::Full))) => Err(DrainObstacle::NoSpace),
            Ok(Ok(_)) => Ok(()),
            _ if block.is_gone() => Ok(()),
            _ => Err(DrainObstacle::Unreadable),
        }
    }
}
