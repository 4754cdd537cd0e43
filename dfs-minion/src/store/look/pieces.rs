//! Verifies a block's pieces sequentially, in steps, and combines their checksums.

use crate::store::{block::Block, opened::Opened, recover::Walk, speed};
use dfs_proto::{block_file::position, checksum::Crc32c};
use std::io;

/// The payload bytes of one step. A hard disk takes several seeks' time for them.
pub(super) const STEP_BYTES: u32 = if cfg!(test) { 8 << 10 } else { 4 << 20 };

/// The progress of a verification.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    /// The number of the next piece.
    pub(super) next: usize,
    /// The checksum of the unpunched payload so far.
    pub(super) sum: Crc32c,
}

/// Reads the next unpunched pieces from the disk. Returns `None` if one is corrupt. Blocking.
pub(super) fn step(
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
