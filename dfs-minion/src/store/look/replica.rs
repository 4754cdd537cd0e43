//! Verifies one replica's file against its in-memory state, and retries if the replica changes
//! meanwhile.

use super::pieces::{self, Pieces};
use crate::{
    format::Holes,
    store::{
        block::{Block, Phase, State},
        catalog::{Store, on_drive},
        opened::Opened,
        recover,
    },
};
use dfs_host::disk::{DiskFile, is_scarce};
use dfs_proto::{
    block_file::Index, checksum::Crc32c, error::BlockError, id::BlockId, service::Looked,
};
use std::{io, sync::Arc};

/// Maximum attempts to verify a replica that keeps changing.
const ATTEMPTS_MAX: usize = 5;

/// The expected file contents, according to the in-memory state.
#[derive(PartialEq, Eq)]
struct Expected {
    /// The index of an unsealed block. A sealed block's index is in its file.
    index: Option<Index>,
    length: u32,
    holes: Option<Arc<Holes>>,
    phase: Phase,
    /// Whether a seal is in progress, which truncates the file and adds the footer.
    sealing: bool,
}

/// The result of checking the file.
enum Verdict {
    Intact(Option<Crc32c>),
    Damaged,
}

impl Store {
    /// Verifies a replica and records any damage. With `read` it reads all data from the disk;
    /// otherwise it checks the file's presence and length.
    pub(crate) async fn look(
        self: &Arc<Self>,
        id: BlockId,
        read: bool,
    ) -> Result<Looked, BlockError> {
        for _ in 0..ATTEMPTS_MAX {
            let block = self.block(id).ok_or(BlockError::NotHere(id))?;
            let expected = block.until(Expected::at_rest).await;
            block.in_service()?;
            let replica = block.replica().ok_or(BlockError::NotHere(id))?;
            if replica.damaged {
                let payload = None;
                return Ok(Looked { replica, payload });
            }
            let (store, there) = (Arc::clone(self), Arc::clone(&block));
            let job = move || {
                let verdict = store.verdict(&there, &expected, read);
                (
                    verdict,
                    Expected::now(&there.state.lock()).extends(&expected),
                )
            };
            let (verdict, same) = on_drive(&block.drive, id, job).await?;
            block.in_service()?;
            if let Verdict::Intact(payload) = verdict? {
                return Ok(Looked { replica, payload });
            }
            if same {
                // Evict the cached handle, which would hide an unlinked file from readers.
                self.opened.forget(id);
                self.note_damage(&block);
                let replica = block.replica().ok_or(BlockError::NotHere(id))?;
                let payload = None;
                return Ok(Looked { replica, payload });
            }
        }
        Err(BlockError::Unavailable(format!(
            "block {id} kept changing during verification"
        )))
    }

    /// Reads back a copy that is not installed yet. Returns its file if all data is intact.
    pub(in crate::store) fn read_back(&self, copy: &Block) -> Option<Opened> {
        let expected = Expected::now(&copy.state.lock());
        let tried = (|| {
            let file = copy.drive.disk.open(&copy.file_name())?;
            let Some(index) = index(&*file, copy, &expected)? else {
                return Ok(None);
            };
            let pieces = pieces::read(&*file, copy.id, &index, |_, _| false)?;
            let is_whole = matches!(pieces, Pieces::Whole(_));
            Ok(is_whole.then_some(Opened {
                disk: copy.drive.id,
                file,
                index,
            }))
        })();
        tried.unwrap_or_else(|error| {
            self.note_failed_read(copy, &error);
            None
        })
    }

    fn verdict(
        &self,
        block: &Block,
        expected: &Expected,
        read: bool,
    ) -> Result<Verdict, BlockError> {
        match verify_file(block, expected, read) {
            Ok(Some(payload)) => Ok(Verdict::Intact(payload)),
            Ok(None) => Ok(Verdict::Damaged),
            Err(error) if is_scarce(&error) => Err(BlockError::Unavailable(error.to_string())),
            Err(error) => {
                self.note_failed_read(block, &error);
                Ok(Verdict::Damaged)
            }
        }
    }
}

/// Returns `None` if the file is damaged. The inner value is the payload's checksum, if it was
/// read.
fn verify_file(
    block: &Block,
    expected: &Expected,
    read: bool,
) -> io::Result<Option<Option<Crc32c>>> {
    let file = block.drive.disk.open(&block.file_name())?;
    let Some(index) = index(&*file, block, expected)? else {
        return Ok(None);
    };
    if !read {
        return Ok(Some(None));
    }
    let is_hole = |start, end| block.is_punched(start, end);
    match pieces::read(&*file, block.id, &index, is_hole)? {
        Pieces::Whole(sum) => Ok(Some(Some(sum))),
        Pieces::Rotten(offset) => {
            tracing::debug!(block = block.id.0, offset, "a piece is corrupt");
            Ok(None)
        }
    }
}

/// Returns the piece index, if the file's length and metadata are as expected.
fn index(file: &dyn DiskFile, block: &Block, expected: &Expected) -> io::Result<Option<Index>> {
    if let Some(index) = &expected.index {
        let long_enough = file.len()? >= index.position_end();
        return Ok(long_enough.then(|| index.clone()));
    }
    let ours = recover::read_header(file)?.is_some_and(|header| header.block == block.id);
    let Some(trailer) = recover::read_trailer(file, block.id)?.filter(|_| ours) else {
        return Ok(None);
    };
    let index = recover::read_index(file, &trailer)?;
    Ok(index.filter(|index| index.length() == expected.length))
}

impl Expected {
    fn now(state: &State) -> Expected {
        let tail = state.tail.as_ref();
        Expected {
            index: tail.map(|tail| tail.index.clone()),
            length: state.length,
            holes: state.holes.clone(),
            phase: state.phase,
            sealing: state.phase == Phase::Closed && tail.is_some_and(|tail| tail.syncing),
        }
    }

    /// Returns the expected contents, unless a seal is in progress.
    fn at_rest(state: &mut State) -> Option<Expected> {
        Some(Expected::now(state)).filter(|expected| !expected.sealing)
    }

    /// Whether the replica is unchanged since `before`, apart from appends.
    fn extends(&self, before: &Expected) -> bool {
        let now = (self.phase, self.sealing, &self.holes);
        now == (before.phase, before.sealing, &before.holes) && self.length >= before.length
    }
}
