//! Punches holes on the master's order, and replays interrupted punches after a crash.

use super::sidecar;
use crate::{
    format::Holes,
    store::{
        block::{Block, FileGuard},
        catalog::{Store, on_drive},
        drive::{Drive, is_full},
        read::ReadFailure,
    },
};
use dfs_host::disk::{DiskFile, is_scarce};
use dfs_proto::{block::ReplicaState, block_file::Index, error::BlockError, id::BlockId};
use std::{io, sync::Arc};

/// The largest allocation unit assumed. File systems free only whole units.
const DISK_BLOCK: u64 = 4096;

impl Store {
    /// Durably punches the whole pieces within `ranges` of a sealed block. Does nothing if `count`
    /// is not above the last executed order's, or if the replica is damaged.
    pub(crate) async fn punch(
        self: &Arc<Self>,
        id: BlockId,
        count: u32,
        ranges: Vec<(u32, u32)>,
    ) -> Result<ReplicaState, BlockError> {
        let block = self.block(id).ok_or(BlockError::NotHere(id))?;
        block.in_service()?;
        let turn = FileGuard::of_sealed(&block).await?;
        let (store, there) = (Arc::clone(self), Arc::clone(&block));
        let job = move || {
            let punched = store.punch_blocking(&there, count, &ranges);
            drop(turn);
            punched
        };
        on_drive(&block.drive, id, job).await??;
        block.replica().ok_or(BlockError::NotHere(id))
    }

    fn punch_blocking(
        &self,
        block: &Block,
        count: u32,
        ranges: &[(u32, u32)],
    ) -> Result<(), BlockError> {
        self.confirm_blocking(block)?;
        let before = block.holes().unwrap_or_default();
        if block.is_damaged() || count <= before.count {
            return Ok(());
        }
        let opened = match self.opened.get(block) {
            Some(opened) => Ok(opened),
            None => self.open_sealed(block),
        };
        let opened = match opened {
            Ok(opened) if !block.is_damaged() => opened,
            Err(ReadFailure::Scarce(why)) => return Err(BlockError::Unavailable(why)),
            Ok(_) | Err(ReadFailure::Damaged(_)) => {
                let (block, offset) = (block.id, 0);
                return Err(BlockError::Damaged { block, offset });
            }
        };
        let index = &opened.index;
        let mut holes = of(index, count, ranges);
        holes.ranges = union(before.ranges.iter().chain(&holes.ranges).copied());
        let disk = &*block.drive.disk;
        let begun = block
            .unlist()
            .and_then(|()| sidecar::begin(disk, block.id, &holes));
        let made = begun.and_then(|()| {
            // Publish the holes to readers before punching. The order count advances only
            // afterwards.
            block.set_holes(Arc::new(Holes {
                count: before.count,
                ..holes.clone()
            }));
            make(&*opened.file, index, &holes)?;
            sidecar::end(disk, block.id)
        });
        made.map_err(|error| {
            // A handle whose sync failed must not be reused.
            self.opened.forget(block.id);
            if is_full(&error) {
                block.drive.note_full();
                return BlockError::Full;
            }
            if is_scarce(&error) {
                return BlockError::Unavailable(error.to_string());
            }
            let why = format!("a hole cannot be punched: {error}");
            block.drive.fail(&why);
            BlockError::DiskFailed(block.id)
        })?;
        let len = opened.file.len().unwrap_or(index.position_end());
        block.recount(len.saturating_sub(freed(index, &holes)));
        block.set_holes(Arc::new(holes));
        self.list(block);
        Ok(())
    }
}

/// Builds the hole list for the whole pieces within these ranges.
pub(in crate::store) fn of(index: &Index, count: u32, ranges: &[(u32, u32)]) -> Holes {
    let whole = ranges
        .iter()
        .filter_map(|(from, to)| index.within(*from, *to));
    Holes {
        count,
        length: index.length(),
        pieces: u32::try_from(index.pieces()).expect("bounded by PIECES_MAX"),
        ranges: union(whole),
    }
}

/// Replays a punch that a crash may have interrupted. Blocking.
pub(in crate::store) fn again(
    drive: &Drive,
    block: BlockId,
    file: &dyn DiskFile,
    index: &Index,
    holes: &Holes,
) -> io::Result<()> {
    make(file, index, holes)?;
    sidecar::end(&*drive.disk, block)
}

/// Punches the holes and syncs the file.
fn make(file: &dyn DiskFile, index: &Index, holes: &Holes) -> io::Result<()> {
    for (from, to) in spans(index, holes) {
        match file.punch(from, to - from) {
            // Without punch support the space stays allocated, but is never read again.
            Err(error) if error.kind() == io::ErrorKind::Unsupported => break,
            other => other?,
        }
    }
    file.sync()
}

/// Returns the disk space that these holes free.
pub(in crate::store) fn freed(index: &Index, holes: &Holes) -> u64 {
    spans(index, holes).map(|(from, to)| to - from).sum()
}

/// Returns the file ranges of the whole disk blocks within the holes.
fn spans(index: &Index, holes: &Holes) -> impl Iterator<Item = (u64, u64)> {
    let ranges = holes.ranges.iter();
    ranges.filter_map(|(start, end)| {
        let span = index.cover(*start, *end)?;
        let from = span.position.next_multiple_of(DISK_BLOCK);
        let to = (span.position + span.file_bytes as u64) / DISK_BLOCK * DISK_BLOCK;
        (from < to).then_some((from, to))
    })
}

/// Sorts ranges and merges those that overlap or are adjacent.
fn union(ranges: impl Iterator<Item = (u32, u32)>) -> Vec<(u32, u32)> {
    let mut ranges: Vec<(u32, u32)> = ranges.collect();
    ranges.sort_unstable();
    let mut joined: Vec<(u32, u32)> = Vec::with_capacity(ranges.len());
    for (start, end) in ranges {
        match joined.last_mut() {
            Some((_, upto)) if start <= *upto => *upto = end.max(*upto),
            _ => joined.push((start, end)),
        }
    }
    joined
}
