//! Moves sealed replicas between the disks of this minion: off draining disks, and off full fast ones.
//!
//! A move is a copy from the minion itself, so the old file goes only after the new one is read back.
//! The master sees no change, except that it has the writers of a draining disk seal their open blocks.

use super::{COPY_MAX, Orders, RETRY, TIMEOUT, copy};
use crate::store::{Destination, Drive};
use dfs_proto::{error::BlockError, extent::BLOCK_BYTES_MAX, id::BlockId, minion::DrainObstacle};
use futures::{
    StreamExt,
    stream::{self, FuturesUnordered},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// A fast disk above the first percentage moves its oldest blocks to slow disks, down to the second.
const FAST_PERCENTS: (u64, u64) = (75, 70);
/// The most moves off one disk at once. They go to different disks, and overlap their reads and writes.
const MOVES_AT_ONCE: usize = 4;
/// The most blocks that leave a fast disk before its space is judged again.
const DEMOTED_MAX: usize = 1024;
/// The further pause after such moves, in which a heartbeat measures the freed space.
const MEASURING: Duration = Duration::from_secs(1);

impl Orders {
    /// Tends each disk by itself. Never returns.
    pub(crate) async fn tend_disks(self: Arc<Self>) {
        let (mut rearranged, mut known) = (self.store.rearranged.subscribe(), Vec::new());
        let mut running = FuturesUnordered::new();
        loop {
            let present = self.store.drives();
            let is_new = |drive: &&Arc<Drive>| !known.iter().any(|other| Arc::ptr_eq(other, drive));
            running.extend(
                present
                    .iter()
                    .filter(is_new)
                    .map(|drive| self.tend(Arc::clone(drive))),
            );
            known = present;
            tokio::select! {
                _ = rearranged.changed() => {}
                Some(()) = running.next() => {}
            }
        }
    }

    /// Empties a draining disk, and keeps room for writers on a fast one, until it is out of service.
    async fn tend(&self, drive: Arc<Drive>) {
        while drive.failed().is_none() {
            if drive.drains() {
                let blocks = self.store.blocks_on(&drive);
                let obstacle = self.relocate_all(&drive, blocks, Destination::Slow).await;
                *drive.obstacle.lock() = obstacle;
            } else if drive.is_fast()
                && drive.space.percent_used() >= FAST_PERCENTS.0
                && !self.store.slow_drives(BLOCK_BYTES_MAX).is_empty()
            {
                self.relocate_all(&drive, self.oldest(&drive), Destination::OnlySlow)
                    .await;
                sleep(MEASURING).await;
            }
            sleep(RETRY).await;
        }
    }

    /// The oldest intact sealed blocks whose move brings a fast disk down to its lower mark.
    fn oldest(&self, drive: &Arc<Drive>) -> Vec<BlockId> {
        let (total, free) = drive.space.room();
        let mut excess = total
            .saturating_sub(free)
            .saturating_sub(total / 100 * FAST_PERCENTS.1);
        let mut blocks = self.store.blocks_on(drive);
        blocks.sort_unstable();
        let replicas = blocks
            .into_iter()
            .filter_map(|block| self.store.replica(block));
        let needed = replicas
            .filter(|one| one.sealed && !one.damaged && one.length > 0)
            .take_while(|one| {
                let lacking = excess;
                excess = excess.saturating_sub(one.length.into());
                lacking > 0
            });
        needed.map(|one| one.block).take(DEMOTED_MAX).collect()
    }

    /// Returns the greatest obstacle.
    async fn relocate_all(
        &self,
        drive: &Arc<Drive>,
        blocks: Vec<BlockId>,
        destination: Destination,
    ) -> Option<DrainObstacle> {
        let moves = stream::iter(blocks).map(|block| self.relocate(drive, block, destination));
        let greatest = |worst: Option<DrainObstacle>, moved: Result<(), _>| async move {
            worst.max(moved.err())
        };
        moves
            .buffer_unordered(MOVES_AT_ONCE)
            .fold(None, greatest)
            .await
    }

    /// Skips a replica that is open, or that an order copies.
    async fn relocate(
        &self,
        drive: &Arc<Drive>,
        id: BlockId,
        destination: Destination,
    ) -> Result<(), DrainObstacle> {
        let is_wanted = drive.drains() || destination == Destination::OnlySlow;
        let block = self.store.block(id);
        let block = block.filter(|block| is_wanted && Arc::ptr_eq(&block.drive, drive));
        let Some((block, replica)) = block.zip(self.store.replica(id)) else {
            return Ok(());
        };
        if replica.damaged {
            return Err(DrainObstacle::Unreadable);
        }
        // A disk that starts may have the room, or another copy of the block.
        if self.store.is_starting() {
            return Ok(());
        }
        let fits =
            |other: &Arc<Drive>| other.takes_new() && other.space.room().1 > replica.length.into();
        if !self.store.drives().iter().any(fits) {
            return Err(DrainObstacle::NoSpace);
        }
        // The master collects an empty block soon.
        if !replica.sealed || replica.length == 0 || !self.copied.lock().insert(id) {
            return Ok(());
        }
        let moving = copy::relocate(&self.store, &block, replica.length, destination);
        let moved = timeout(COPY_MAX, moving).await;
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
