//! Verifies a block's pieces sequentially and combines their checksums.

use crate::store::recover::Walk;
use dfs_host::disk::DiskFile;
use dfs_proto::{block_file::Index, checksum::Crc32c, id::BlockId};
use std::io;

/// The result of verifying a block's pieces.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pieces {
    /// All unpunched pieces are intact. Holds the checksum of their payload.
    Whole(Crc32c),
    /// The payload offset of the first corrupt piece.
    Rotten(u32),
}

/// Reads and verifies all unpunched pieces of a block from the disk.
pub(super) fn read(
    file: &dyn DiskFile,
    block: BlockId,
    index: &Index,
    is_hole: impl Fn(u32, u32) -> bool,
) -> io::Result<Pieces> {
    let mut walk = Walk::new(file, block, index.position_end());
    let mut sum = Crc32c::of(&[]);
    let ends = index.starts().iter().skip(1).copied();
    for (start, end) in index.starts().iter().zip(ends.chain([index.length()])) {
        let len = end - start;
        if is_hole(*start, end) {
            walk.pass(len);
            continue;
        }
        match walk.next(len)? {
            Some(piece) => sum = sum.then(piece.crc, u64::from(len)),
            None => return Ok(Pieces::Rotten(*start)),
        }
    }
    Ok(Pieces::Whole(sum))
}
