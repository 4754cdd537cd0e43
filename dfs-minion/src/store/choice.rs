//! Routes an append to its block, chooses the disk for a new one, and takes crawling disks out of that
//! choice.
//!
//! A class or a slow disk only changes the order of preference, so neither causes a lack of space.

use super::{
    block::Block,
    catalog::Store,
    drive::Drive,
    write::{Accepted, bounds},
};
use bytes::Bytes;
use dfs_proto::{
    block::Piece,
    error::BlockError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, SessionId},
};
use std::sync::{Arc, atomic::Ordering};
use tokio::time::Instant;

/// The writer of a block with less room than this is about to begin another.
const STREAM_END_BYTES: u32 = 1 << 20;

impl Store {
    /// Accepts an append at the end of its block. An append at offset 0 creates the block.
    pub(crate) fn accept(
        &self,
        id: BlockId,
        session: SessionId,
        pieces: &[Piece],
        bytes: &Bytes,
        sync: bool,
    ) -> Result<(Arc<Block>, Accepted), BlockError> {
        let header = self.header(id, session)?;
        let block = match self.block(id).filter(|block| !block.is_gone()) {
            Some(block) => block,
            None => {
                if bounds(pieces).0 > 0 {
                    self.require_started()?;
                }
                self.make(id, session)?
            }
        };
        let continues = bounds(pieces).1 <= BLOCK_BYTES_MAX - STREAM_END_BYTES;
        block.drive.load.note_stream(id, continues);
        block
            .drive
            .load
            .note_served(bounds(pieces).1.saturating_sub(bounds(pieces).0));
        let accepted = block.accept(session, &header, pieces, bytes, sync);
        Ok((Arc::clone(&block), accepted?))
    }

    fn make(&self, id: BlockId, session: SessionId) -> Result<Arc<Block>, BlockError> {
        if self.refused.lock().contains(&id) {
            return Err(BlockError::Fenced(session));
        }
        let drive = self.choose((id, BLOCK_BYTES_MAX), Destination::Fast, |drive| {
            drive.load.note_stream(id, true);
            drive
        })?;
        let fresh = Arc::new(Block::unmade(id, drive, session));
        let mut blocks = self.blocks.write();
        let block = blocks.entry(id).or_insert_with(|| Arc::clone(&fresh));
        if block.is_gone() {
            *block = fresh;
        }
        Ok(Arc::clone(block))
    }
}

/// Above this percentage, a fast disk is the writers' last choice.
const FAST_PERCENT_MAX: u64 = 90;

/// The disks that suit a new block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Destination {
    /// Fast ones first: for a writer.
    Fast,
    /// Slow ones first: for a copy or a shard.
    Slow,
    /// Only a slow one with ample room: for a block that leaves a fast disk.
    OnlySlow,
}

/// Whether a block of `bytes` fits beside the blocks that are being written.
fn is_ample(drive: &Drive, bytes: u32) -> bool {
    let coming = drive.load.writers() as u64 * u64::from(BLOCK_BYTES_MAX);
    drive.space.room().1 >= coming + u64::from(bytes)
}

impl Store {
    /// The disks that may take a block of `bytes` from a fast disk.
    pub(crate) fn slow_drives(&self, bytes: u32) -> Vec<Arc<Drive>> {
        let mut all = self.drives();
        all.retain(|one| {
            one.takes_new() && !one.is_fast() && !one.health.crawls() && is_ample(one, bytes)
        });
        all
    }

    /// Chooses among the least busy disks of the best kind, in proportion to their free space.
    /// `occupy` adds the block to the disk's load before the next choice.
    pub(super) fn choose<T>(
        &self,
        (id, bytes): (BlockId, u32),
        destination: Destination,
        occupy: impl FnOnce(Arc<Drive>) -> T,
    ) -> Result<T, BlockError> {
        let _alone = self.choosing.lock();
        let mut open = match destination {
            Destination::OnlySlow => self.slow_drives(bytes),
            Destination::Fast | Destination::Slow => self.drives(),
        };
        open.retain(|drive| drive.takes_new());
        let rank = |drive: &Arc<Drive>| {
            let class = match (destination, drive.is_fast()) {
                (Destination::Fast, true) if drive.space.percent_used() > FAST_PERCENT_MAX => 2,
                (_, is_fast) => u8::from(is_fast != (destination == Destination::Fast)),
            };
            (drive.health.crawls(), class, drive.load.writers())
        };
        let ample = open.iter().filter(|drive| is_ample(drive, bytes));
        let ranked = Vec::from_iter(ample.map(|drive| (rank(drive), drive)));
        let best = ranked.iter().map(|(rank, _)| *rank).min();
        let tied = ranked.iter().filter(|(rank, _)| Some(*rank) == best);
        let chosen = in_turn(&Vec::from_iter(tied.map(|(_, drive)| *drive)))
            .or_else(|| open.iter().max_by_key(|drive| drive.space.room().1));
        let chosen = chosen.cloned().ok_or_else(|| self.no_drive(id))?;
        Ok(occupy(chosen))
    }

    fn no_drive(&self, id: BlockId) -> BlockError {
        match self.require_started() {
            Err(error) => error,
            Ok(()) if self.drives().iter().all(|drive| drive.failed().is_some()) => {
                BlockError::DiskFailed(id)
            }
            Ok(()) => BlockError::Full,
        }
    }

    /// Compares each disk with the others of its class, and a fast one with the slow ones too.
    pub(crate) fn judge_speeds(&self) {
        let (now, mut drives) = (Instant::now(), self.drives());
        drives.retain(|drive| drive.failed().is_none());
        for drive in &drives {
            let is_neighbour =
                |other: &&Arc<Drive>| other.id != drive.id && (drive.is_fast() || !other.is_fast());
            let others = drives.iter().filter(is_neighbour);
            let others = others.filter_map(|other| Some(other.speed.reading(now)?.unit_time));
            let own = drive.speed.reading(now);
            drive
                .health
                .set_crawling(own.is_some_and(|own| own.crawls_beside(others.collect())));
        }
    }
}

/// Smooth weighted round robin: each disk earns its free MiB, and the richest one pays for all.
fn in_turn<'a>(drives: &[&'a Arc<Drive>]) -> Option<&'a Arc<Drive>> {
    let mut total = 0;
    let earned = drives.iter().map(|drive| {
        let weight = (drive.space.room().1 >> 20).cast_signed() + 1;
        total += weight;
        (
            drive.credit.fetch_add(weight, Ordering::Relaxed) + weight,
            *drive,
        )
    });
    let (_, richest) = earned.max_by_key(|(credit, _)| *credit)?;
    richest.credit.fetch_sub(total, Ordering::Relaxed);
    Some(richest)
}
