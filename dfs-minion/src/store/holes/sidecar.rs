//! Reads and writes the sidecar files that hold the hole lists of blocks.

use crate::{
    format::{HOLES_BYTES_MAX, Holes, TRAILER_BYTES},
    store::{
        block::{block_of, file_name},
        drive::BLOCKS,
    },
};
use dfs_host::disk::{Disk, DiskFile};
use dfs_proto::{block_file::position, id::BlockId};
use std::{collections::BTreeSet, io};

/// The state of a block's hole list on disk.
#[derive(Debug)]
pub(in crate::store) enum Sidecar {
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
pub(in crate::store) fn begin(disk: &dyn Disk, block: BlockId, holes: &Holes) -> io::Result<()> {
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
pub(super) fn end(disk: &dyn Disk, block: BlockId) -> io::Result<()> {
    disk.rename(&begun(block), &made(block))
}

/// Removes the hole lists of a permanently removed replica.
pub(in crate::store) fn forget(disk: &dyn Disk, block: BlockId) -> io::Result<()> {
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
    pub(in crate::store) fn into_list(self) -> Option<Holes> {
        match self {
            Sidecar::Made(holes) | Sidecar::Begun(holes) => Some(holes),
            Sidecar::Nothing | Sidecar::Rotten => None,
        }
    }

    /// Returns the block's length and piece count according to the list.
    pub(in crate::store) fn end(&self) -> Option<(u32, u32)> {
        match self {
            Sidecar::Made(holes) | Sidecar::Begun(holes) => Some((holes.length, holes.pieces)),
            Sidecar::Nothing | Sidecar::Rotten => None,
        }
    }

    /// Loads a block's hole list. `names` is the listing of the block directory.
    pub(in crate::store) fn look(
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
    pub(in crate::store) fn made(disk: &dyn Disk, block: BlockId) -> io::Result<Sidecar> {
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
pub(in crate::store) fn is_begun(block: BlockId, names: &BTreeSet<String>) -> bool {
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
pub(in crate::store) fn orphans(names: &BTreeSet<String>) -> BTreeSet<BlockId> {
    let lists = names.iter().filter_map(|name| {
        let (block, ending) = name.split_once('.')?;
        let known = ["punching", "punched"].contains(&ending) && !names.contains(block);
        known.then(|| block_of(block)).flatten()
    });
    lists.collect()
}
