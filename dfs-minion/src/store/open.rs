//! Discovers and recovers the blocks on each drive at startup.
//!
//! A block in the list of sealed blocks is not opened. Open blocks are truncated after their last good
//! piece and synced, so all reported state is durable. Recovery is idempotent.

use super::{
    block::{Block, Phase, Tail, block_of, file_name, is_partial_copy},
    drive::{BLOCKS, Drive, is_full},
    holes::{self, Sidecar},
    recover::{self, Found},
    sealed_list::Entry,
};
use dfs_host::{
    disk::{DiskFile, is_broken, is_scarce},
    threads,
};
use dfs_proto::{
    error::BlockError,
    id::{BlockId, FilesystemId},
    time::Timestamp,
};
use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

/// Maximum additional threads that scan one drive.
const THREADS: usize = 8;

#[cfg(any(test, fuzzing))]
impl super::catalog::Store {
    /// Like `start`, but scans the drives in turn, and needs no runtime. Blocking.
    pub(crate) fn open(
        drives: Vec<Arc<Drive>>,
        filesystem: Option<FilesystemId>,
        clock: Arc<dyn dfs_host::clock::Clock>,
    ) -> io::Result<Self> {
        let mut found = Vec::new();
        for drive in &drives {
            found.extend(blocks_of(drive, filesystem)?);
        }
        Ok(Self::of(
            drives,
            deduplicate(found),
            filesystem,
            (clock, Default::default()),
        ))
    }
}

/// Removes all but the best replica of each block. A failed disk may return with blocks that were
/// since copied to another disk.
pub(super) fn deduplicate(mut found: Vec<Block>) -> Vec<Block> {
    found.sort_by_key(|block| block.id);
    found.dedup_by(|other, kept| {
        if other.id != kept.id {
            return false;
        }
        if rank(other) > rank(kept) {
            std::mem::swap(other, kept);
        }
        other.remove_duplicate();
        other.uncount();
        true
    });
    found
}

/// Ranks a replica: in service, then sealed and intact, then longest, then newest. The newest was
/// read back when it was copied.
fn rank(block: &Block) -> (bool, bool, u32, Option<Timestamp>) {
    let file = block.drive.disk.open(&block.file_name());
    let header = file.and_then(|file| recover::read_header(&*file)).ok();
    let state = block.state.lock();
    let is_whole = state.phase == Phase::Sealed && !state.damaged;
    let created = header.flatten().map(|header| header.created);
    let in_service = block.in_service().is_ok();
    (in_service, is_whole, state.length, created)
}

/// Recovers the blocks of one drive. Blocking.
pub(super) fn blocks_of(
    drive: &Arc<Drive>,
    filesystem: Option<FilesystemId>,
) -> io::Result<Vec<Block>> {
    drive.disk.create_folder(BLOCKS)?;
    let names: BTreeSet<String> = drive
        .disk
        .list_slowly(BLOCKS, &|| drive.health.note_start_step())?
        .into_iter()
        .collect();
    for name in names.iter().filter(|name| is_partial_copy(name)) {
        drive.disk.remove(&format!("{BLOCKS}/{name}"))?;
    }
    for block in holes::orphans(&names) {
        holes::forget(&*drive.disk, block)?;
    }
    let (mut found, mut unlisted) = (Vec::new(), Vec::new());
    let entries = drive.sealed.lock().load();
    let entries = entries.or_else(|error| match is_broken(&error) || is_scarce(&error) {
        true => Err(error),
        false => Ok(Default::default()),
    })?;
    for id in names.iter().filter_map(|name| block_of(name)) {
        match entries.get(&id) {
            Some(entry) if !holes::is_begun(id, &names) => found.push(listed(drive, id, *entry)),
            _ => unlisted.push(id),
        }
    }
    // An entry without a file would describe a later block of that id.
    let has_strays = entries.len() > found.len();
    found.extend(examine_all(drive, &unlisted, &names, filesystem)?);
    // Make file creations and removals durable before reporting them.
    drive.disk.sync_folder(BLOCKS)?;
    let sealed = || {
        found
            .iter()
            .filter_map(|block| Some((block.id, block.state.lock().entry()?)))
    };
    if (has_strays || sealed().count() != entries.len()) && drive.failed().is_none() {
        drive.sealed.lock().rewrite(sealed())?;
    }
    Ok(found)
}

/// A sealed block as its entry describes it.
fn listed(drive: &Arc<Drive>, id: BlockId, entry: Entry) -> Block {
    let block = Block::sealed(id, Arc::clone(drive), entry.length);
    block.found(entry.length, entry.file_bytes.into(), false);
    block.state.lock().listed = Some(entry.punched);
    block
}

/// Recovers blocks from their files, on several threads.
fn examine_all(
    drive: &Arc<Drive>,
    ids: &[BlockId],
    names: &BTreeSet<String>,
    filesystem: Option<FilesystemId>,
) -> io::Result<Vec<Block>> {
    let next = AtomicUsize::new(0);
    let look = || {
        let mut found = Vec::new();
        while let Some(id) = ids.get(next.fetch_add(1, Ordering::Relaxed)) {
            found.extend(open_block(drive, *id, names, filesystem)?);
            drive.health.note_start_step();
        }
        Ok(found)
    };
    let found = std::thread::scope(|scope| {
        // Scanning a few blocks is faster than starting a thread.
        let most = threads::simulated().map_or(THREADS, |_| 0);
        let more = (ids.len() / 16).min(most);
        let threads: Vec<_> = (0..more).map(|_| scope.spawn(look)).collect();
        let mut found = vec![look()];
        for thread in threads {
            found.push(thread.join()?);
        }
        Ok(found)
    });
    let found = found
        .map_err(|_: Box<dyn std::any::Any + Send>| io::Error::other("the block scan panicked"))?;
    let found: io::Result<Vec<Vec<Block>>> = found.into_iter().collect();
    Ok(found?.into_iter().flatten().collect())
}

/// Recovers a block from its file; returns `None` if it has neither header nor pieces. An error
/// does not imply that the block is damaged.
fn open_block(
    drive: &Arc<Drive>,
    id: BlockId,
    names: &BTreeSet<String>,
    filesystem: Option<FilesystemId>,
) -> io::Result<Option<Block>> {
    let looked = drive.disk.open(&file_name(id)).and_then(|file| {
        let sidecar = Sidecar::look(&*drive.disk, id, names)?;
        let found = examine(drive, &*file, id, &sidecar)?;
        Ok((file, found, sidecar))
    });
    let (file, found, sidecar) = match looked {
        Ok(looked) => looked,
        Err(error) if is_scarce(&error) => return Err(error),
        Err(error) => {
            match is_broken(&error) {
                true => drive.fail(&format!("a read failed: {error}")),
                false => tracing::warn!(block = id.0, %error, "a block cannot be read"),
            }
            return Ok(Some(unreadable(drive, id)));
        }
    };
    let foreign = found.header.is_some_and(|header| {
        header.block != id || filesystem.is_some_and(|ours| header.filesystem != ours)
    });
    if foreign {
        tracing::warn!(
            block = id.0,
            disk = %drive.path,
            "a block file belongs to another block or file system; marked as damaged"
        );
        return Ok(Some(unreadable(drive, id)));
    }
    let settled = settle(drive, id, &*file, &found, &sidecar);
    Ok(match settled {
        Ok(true) => Some(recovered(drive, id, file, found, sidecar)),
        Ok(false) => None,
        Err(error) if is_full(&error) => {
            // The remaining steps need free space and run at the next start.
            drive.space.note_full();
            // Reopen the file, because a sync may have failed on the old handle.
            let file = drive.disk.open(&file_name(id))?;
            Some(recovered(drive, id, file, found, sidecar))
        }
        Err(error) => {
            drive.fail(&format!("a block cannot be recovered: {error}"));
            Some(unreadable(drive, id))
        }
    })
}

/// Determines a block's state from its file. The pieces of a sealed block are not read.
fn examine(
    drive: &Drive,
    file: &dyn DiskFile,
    id: BlockId,
    sidecar: &Sidecar,
) -> io::Result<Found> {
    let rotten = matches!(sidecar, Sidecar::Rotten);
    if let Some(trailer) = recover::read_trailer(file, id)?
        && let Some(index) = recover::read_index(file, &trailer)?
    {
        let header = recover::read_header(file)?;
        return Ok(Found {
            damaged: header.is_none() || rotten,
            header,
            index,
            sealed: true,
            torn: false,
        });
    }
    // A failed sync in an earlier process may have left clean cached pages that never reached the
    // disk. Evict them, so that the scan reads the disk.
    file.sync()?;
    file.forget_cached(0, file.len()?);
    let mut found =
        recover::scan_slowly(file, id, sidecar.end(), &|| drive.health.note_start_step())?;
    found.damaged |= rotten;
    // A trailer without a valid index means corruption, or power loss during the footer write. All
    // pieces were synced before that write. The master orders the seal again, which repairs both
    // cases.
    if found.sealed && !found.damaged {
        found.sealed = false;
        found.torn = true;
    }
    Ok(found)
}

/// Makes the recovered state durable. Returns whether the block exists.
fn settle(
    drive: &Drive,
    id: BlockId,
    file: &dyn DiskFile,
    found: &Found,
    sidecar: &Sidecar,
) -> io::Result<bool> {
    if found.sealed {
        if let Sidecar::Begun(list) = sidecar
            && !found.damaged
        {
            holes::again(drive, id, file, &found.index, list)?;
        }
        return Ok(true);
    }
    if found.header.is_none() && found.index.pieces() == 0 {
        drive.disk.remove(&file_name(id))?;
        return Ok(false);
    }
    // Retain a damaged block's tail until the seal. It may be the only proof that the damaged bytes
    // were synced. Without it, the next start would truncate them as a torn tail.
    if found.torn && !found.damaged {
        tracing::info!(
            block = id.0,
            length = found.index.length(),
            "cut a torn tail"
        );
        file.set_len(found.index.position_end())?;
    }
    // A killed process may have left unsynced bytes in the page cache.
    file.sync()?;
    Ok(true)
}

fn recovered(
    drive: &Arc<Drive>,
    id: BlockId,
    file: Arc<dyn DiskFile>,
    found: Found,
    sidecar: Sidecar,
) -> Block {
    let length = found.index.length();
    let list = sidecar.into_list();
    let len = file.len().unwrap_or(found.index.position_end());
    let freed = list
        .as_ref()
        .map_or(0, |list| holes::freed(&found.index, list));
    let file_bytes = len.saturating_sub(freed).max(1);
    let block = if found.sealed {
        Block::sealed(id, Arc::clone(drive), length)
    } else {
        let mut tail = Tail::new(found.header.map(|header| header.session));
        tail.accepted = length;
        tail.accepted_pieces = found.index.pieces();
        tail.index = found.index;
        tail.file = Some(file);
        tail.named = true;
        tail.reserved = len;
        // Reject appends: leftovers of the retained tail must never follow a new piece.
        let left = found.torn && found.damaged;
        tail.broken = left.then_some(BlockError::Damaged {
            block: id,
            offset: length,
        });
        Block::of(id, Arc::clone(drive), Phase::Open, length, Some(tail))
    };
    block.found(length, file_bytes, found.damaged);
    if let Some(list) = list {
        block.set_holes(Arc::new(list));
    }
    block
}

/// Returns a damaged, empty block for a file that exists but is unusable.
fn unreadable(drive: &Arc<Drive>, id: BlockId) -> Block {
    let tail = Tail::new(None);
    let block = Block::of(id, Arc::clone(drive), Phase::Closed, 0, Some(tail));
    block.found(0, 1, true);
    block
}
