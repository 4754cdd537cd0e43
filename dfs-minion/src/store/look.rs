//! Verifies a replica by reading its file, in steps. It starts again if the replica changes meanwhile.

use super::load::Work;
use crate::{
    format::Holes,
    store::{
        block::{Block, Phase, State},
        catalog::{Store, on_drive},
        opened::Opened,
        recover::{self, Walk},
        speed,
    },
};
use dfs_host::disk::{DiskFile, is_scarce};
use dfs_proto::{
    block_file::{Index, position},
    checksum::Crc32c,
    error::BlockError,
    id::BlockId,
    service::Looked,
};
use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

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

/// The open file of an intact replica, and its payload's checksum if that was read.
type Intact = (Arc<Opened>, Option<Crc32c>);

/// The extent of a verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Depth {
    /// The file's presence and length.
    Outline,
    /// Every byte, at once.
    Bytes,
    /// Every byte, as background work.
    Paced(Work),
}

impl Store {
    /// Verifies a replica and records any damage.
    pub(crate) async fn look(
        self: &Arc<Self>,
        id: BlockId,
        depth: Depth,
    ) -> Result<Looked, BlockError> {
        for _ in 0..ATTEMPTS_MAX {
            let block = self.block(id).ok_or(BlockError::NotHere(id))?;
            match self.confirm(&block).await {
                Ok(()) | Err(BlockError::Damaged { .. }) => {}
                Err(BlockError::NotHere(_)) => continue,
                Err(error) => return Err(error),
            }
            let expected = Arc::new(block.until(Expected::at_rest).await);
            block.in_service()?;
            let replica = block.replica().ok_or(BlockError::NotHere(id))?;
            if replica.damaged {
                let payload = None;
                return Ok(Looked { replica, payload });
            }
            let verified = self.verify(&block, &expected, depth).await;
            block.in_service()?;
            if let Some((_, payload)) = verified? {
                return Ok(Looked { replica, payload });
            }
            if Expected::now(&block.state.lock()).extends(&expected) {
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

    /// Reads back a copy that is not installed yet. Fails with `Damaged` unless all data is intact.
    pub(super) async fn read_back(
        self: &Arc<Self>,
        copy: &Arc<Block>,
        work: Work,
    ) -> Result<Arc<Opened>, BlockError> {
        let (block, expected) = (copy.id, Arc::new(Expected::now(&copy.state.lock())));
        match self.verify(copy, &expected, Depth::Paced(work)).await? {
            Some((opened, _)) => Ok(opened),
            None if copy.is_gone() => Err(BlockError::NotHere(block)),
            None => Err(BlockError::Damaged { block, offset: 0 }),
        }
    }

    /// Returns `None` if the file is damaged.
    async fn verify(
        self: &Arc<Self>,
        block: &Arc<Block>,
        expected: &Arc<Expected>,
        depth: Depth,
    ) -> Result<Option<Intact>, BlockError> {
        let expected = Arc::clone(expected);
        let open =
            move |block: &Block| {
                let (disk, file) = (block.drive.id, block.drive.disk.open(&block.file_name())?);
                Ok(index(&*file, block, &expected)?
                    .map(|index| Arc::new(Opened { disk, file, index })))
            };
        let Some(opened) = self.inspect(block, (depth, 0), open).await? else {
            return Ok(None);
        };
        if depth == Depth::Outline {
            return Ok(Some((opened, None)));
        }
        let mut cursor = Cursor {
            next: 0,
            sum: Crc32c::of(&[]),
        };
        while let Some(start) = opened.index.starts().get(cursor.next) {
            let bytes = STEP_BYTES.min(opened.index.length() - start);
            // A copy has paid for its bytes when it fetched them.
            if depth != Depth::Bytes && !block.incoming.load(Ordering::Relaxed) {
                self.pace.turn(bytes as usize).await;
            }
            let own = Arc::clone(&opened);
            match self
                .inspect(block, (depth, bytes), move |block| {
                    step(block, &own, cursor)
                })
                .await?
            {
                Some(next) => cursor = next,
                None => return Ok(None),
            }
        }
        Ok(Some((opened, Some(cursor.sum))))
    }

    /// Runs one step on the block's drive. An unreadable file counts as damaged.
    async fn inspect<T: Send + 'static>(
        self: &Arc<Self>,
        block: &Arc<Block>,
        (depth, bytes): (Depth, u32),
        step: impl FnOnce(&Block) -> io::Result<Option<T>> + Send + 'static,
    ) -> Result<Option<T>, BlockError> {
        let own = Arc::clone(block);
        let running = on_drive(&block.drive, block.id, move || step(&own));
        let done = match depth {
            Depth::Paced(work) => block.drive.load.read((work, bytes), running).await?,
            Depth::Outline | Depth::Bytes => running.await?,
        };
        done.or_else(|error| {
            if is_scarce(&error) {
                return Err(BlockError::Unavailable(error.to_string()));
            }
            // The file of a dropped or moved replica is rightly missing.
            if !block.is_gone() {
                self.note_failed_read(block, &error);
            }
            Ok(None)
        })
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

/// The payload bytes of one step. A hard disk takes several seeks' time for them.
const STEP_BYTES: u32 = if cfg!(test) { 8 << 10 } else { 4 << 20 };

/// The progress of a verification.
#[derive(Clone, Copy, Debug)]
struct Cursor {
    /// The number of the next piece.
    next: usize,
    /// The checksum of the unpunched payload so far.
    sum: Crc32c,
}

/// Reads the next unpunched pieces from the disk. Returns `None` if one is corrupt. Blocking.
fn step(
    block: &Block,
    Opened { file, index, .. }: &Opened,
    from: Cursor,
) -> io::Result<Option<Cursor>> {
    if from.next == 0 {
        file.forget_cached(0, index.position_end());
    }
    let start_of = |number: usize| {
        index
            .starts()
            .get(number)
            .copied()
            .unwrap_or(index.length())
    };
    let limit = start_of(from.next).saturating_add(STEP_BYTES);
    let next = index.starts().partition_point(|start| *start < limit);
    let (mut walk, mut sum) = (
        Walk::new(&**file, block.id, position(start_of(next), next)),
        from.sum,
    );
    let units = speed::units(start_of(next) - start_of(from.next));
    block.drive.speed.timed(units, || {
        for number in from.next..next {
            let (start, end) = (start_of(number), start_of(number + 1));
            if block.is_punched(start, end) {
                continue;
            }
            let Some(piece) = walk.piece(number, (start, end))? else {
                tracing::debug!(block = block.id.0, offset = start, "a piece is corrupt");
                return Ok(None);
            };
            sum = sum.then(piece.crc, u64::from(end - start));
        }
        Ok(Some(Cursor { next, sum }))
    })
}
