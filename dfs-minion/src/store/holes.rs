//! Hole punching: frees the disk space of dead pieces in sealed blocks.
//!
//! This order keeps holes distinguishable from data and damage after any crash:
//! 1. Write the hole list durably, with the suffix `.punching`.
//! 2. Punch the block file and sync it.
//! 3. Rename the list to `.punched`.
//!
//! Recovery replays any `.punching` list.

#[cfg(test)]
pub(in crate::store) mod holes_tests;

use crate::{
    format::{HOLES_BYTES_MAX, Holes, TRAILER_BYTES},
    store::{
        block::{Block, FileGuard, Phase, block_of, file_name},
        catalog::{Store, on_drive},
        drive::{BLOCKS, Drive, is_full},
        read::ReadFailure,
    },
};
use dfs_host::disk::{Disk, DiskFile, is_scarce};
use dfs_proto::{
    block::ReplicaState,
    block_file::{Index, position},
    error::BlockError,
    id::BlockId,
    service::GivenUp,
};
use std::{collections::BTreeSet, io, sync::Arc};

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
            .and_then(|()| begin_list(disk, block.id, &holes));
        let made = begun.and_then(|()| {
            // Publish the holes to readers before punching. The order count advances only
            // afterwards.
            block.set_holes(Arc::new(Holes {
                count: before.count,
                ..holes.clone()
            }));
            make(&*opened.file, index, &holes)?;
            end_list(disk, block.id)
        });
        made.map_err(|error| {
            // A handle whose sync failed must not be reused.
            self.opened.forget(block.id);
            if is_full(&error) {
                block.drive.space.note_full();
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
pub(super) fn of(index: &Index, count: u32, ranges: &[(u32, u32)]) -> Holes {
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
pub(super) fn again(
    drive: &Drive,
    block: BlockId,
    file: &dyn DiskFile,
    index: &Index,
    holes: &Holes,
) -> io::Result<()> {
    make(file, index, holes)?;
    end_list(&*drive.disk, block)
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
pub(super) fn freed(index: &Index, holes: &Holes) -> u64 {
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

/// The state of a block's hole list on disk.
#[derive(Debug)]
pub(super) enum Sidecar {
    /// There is no list.
    Nothing,
    /// The holes are punched and durable.
    Made(Holes),
    /// A crash may have interrupted punching or syncing these holes.
    Begun(Holes),
    /// The list is corrupt, so holes are indistinguishable from damage.
    Rotten,
}

/// The list's file name while punching is in progress.
fn begun(block: BlockId) -> String {
    format!("{}.punching", file_name(block))
}

/// The list's file name after punching.
fn made(block: BlockId) -> String {
    format!("{}.punched", file_name(block))
}

/// Durably writes the list of holes to punch.
pub(super) fn begin_list(disk: &dyn Disk, block: BlockId, holes: &Holes) -> io::Result<()> {
    let name = begun(block);
    remove(disk, &name)?;
    let written = disk.create(&name).and_then(|file| {
        file.write_at(&[&holes.encode(block)], 0)?;
        file.sync()
    });
    if let Err(error) = written {
        // An incomplete list is ignored, both now and after a crash.
        let _ = disk.remove(&name);
        return Err(error);
    }
    disk.sync_folder(BLOCKS)
}

/// Records that the holes are punched and durable. If a crash loses this rename, they are punched
/// again.
fn end_list(disk: &dyn Disk, block: BlockId) -> io::Result<()> {
    disk.rename(&begun(block), &made(block))
}

/// Removes the hole lists of a permanently removed replica.
pub(super) fn forget(disk: &dyn Disk, block: BlockId) -> io::Result<()> {
    remove(disk, &begun(block))?;
    remove(disk, &made(block))
}

fn remove(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

impl Sidecar {
    /// Returns the list, if it is readable.
    pub(super) fn into_list(self) -> Option<Holes> {
        match self {
            Sidecar::Made(holes) | Sidecar::Begun(holes) => Some(holes),
            Sidecar::Nothing | Sidecar::Rotten => None,
        }
    }

    /// Returns the block's length and piece count according to the list.
    pub(super) fn end(&self) -> Option<(u32, u32)> {
        match self {
            Sidecar::Made(holes) | Sidecar::Begun(holes) => Some((holes.length, holes.pieces)),
            Sidecar::Nothing | Sidecar::Rotten => None,
        }
    }

    /// Loads a block's hole list. `names` is the listing of the block directory.
    pub(super) fn look(
        disk: &dyn Disk,
        block: BlockId,
        names: &BTreeSet<String>,
    ) -> io::Result<Sidecar> {
        let begun = begun(block);
        if is_among(&begun, names) {
            let len = disk.open(&file_name(block))?.len()?;
            let list = read(&*disk.open(&begun)?, block)?;
            if let Some(holes) = list.filter(|holes| matches_file(holes, len)) {
                return Ok(Sidecar::Begun(holes));
            }
            // The list is torn or belongs to a copy that was never installed. None of its holes
            // were punched.
            disk.remove(&begun)?;
        }
        match is_among(&made(block), names) {
            true => Sidecar::made(disk, block),
            false => Ok(Sidecar::Nothing),
        }
    }

    /// Loads the hole list of a block whose punches are complete.
    pub(super) fn made(disk: &dyn Disk, block: BlockId) -> io::Result<Sidecar> {
        match disk.open(&made(block)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Sidecar::Nothing),
            file => Ok(read(&*file?, block)?.map_or(Sidecar::Rotten, Sidecar::Made)),
        }
    }
}

fn is_among(name: &str, names: &BTreeSet<String>) -> bool {
    let within = name.strip_prefix(BLOCKS).and_then(|n| n.strip_prefix('/'));
    within.is_some_and(|name| names.contains(name))
}

/// Whether the listing of the block directory shows an unfinished punch of the block.
pub(super) fn is_begun(block: BlockId, names: &BTreeSet<String>) -> bool {
    is_among(&begun(block), names)
}

/// Whether the list's length and piece count match a block file of `len` bytes, with or without its
/// footer.
fn matches_file(holes: &Holes, len: u64) -> bool {
    let pieces = holes.pieces as usize;
    let end = position(holes.length, pieces);
    len == end || len == end + (pieces * 4 + TRAILER_BYTES) as u64
}

fn read(file: &dyn DiskFile, block: BlockId) -> io::Result<Option<Holes>> {
    let len = file.len()?;
    if len > HOLES_BYTES_MAX {
        return Ok(None);
    }
    let mut bytes = vec![0; usize::try_from(len).expect("below the limit")];
    let got = file.read_at(&mut bytes, 0)?;
    Ok(Holes::decode(block, &bytes[..got]))
}

/// Returns the blocks that have a hole list but no block file in `names`.
pub(super) fn orphans(names: &BTreeSet<String>) -> BTreeSet<BlockId> {
    let lists = names.iter().filter_map(|name| {
        let (block, ending) = name.split_once('.')?;
        let known = ["punching", "punched"].contains(&ending) && !names.contains(block);
        known.then(|| block_of(block)).flatten()
    });
    lists.collect()
}

impl Store {
    /// Returns the punched ranges of a sealed block.
    pub(crate) async fn given_up(self: &Arc<Self>, id: BlockId) -> Result<GivenUp, BlockError> {
        let block = self.block(id).ok_or(BlockError::NotHere(id))?;
        block.in_service()?;
        self.confirm(&block).await?;
        let state = block.state.lock();
        match state.phase {
            Phase::Gone => Err(BlockError::NotHere(id)),
            Phase::Open | Phase::Closed => Err(BlockError::Short {
                block: id,
                length: state.length,
            }),
            Phase::Sealed => Ok(state.holes.as_deref().map_or_else(GivenUp::default, |h| {
                let (count, ranges) = (h.count, h.ranges.clone());
                GivenUp { count, ranges }
            })),
        }
    }
}
