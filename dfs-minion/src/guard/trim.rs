//! Cuts a read's whole pieces down to the range that a capability permits.
//!
//! After a truncation or a clone, a piece holds bytes that the reader's file does not contain.

use dfs_proto::{checksum::Crc32c, service::BlockBytes};
use std::ops::Range;

/// Removes the bytes outside `limit`. The store has verified each piece, so a new checksum hides no
/// damage. `read` must have one slice for each piece.
pub(super) fn trim(read: &mut BlockBytes, limit: Range<u32>) {
    assert_eq!(
        read.pieces.len(),
        read.bytes.0.len(),
        "one slice for each piece"
    );
    for (piece, bytes) in read.pieces.iter_mut().zip(&mut read.bytes.0) {
        let inside = |offset: u32| offset.saturating_sub(piece.block_offset).min(piece.len);
        let (from, to) = (inside(limit.start), inside(limit.end));
        if to - from < piece.len {
            *bytes = bytes.slice(from as usize..to as usize);
            piece.block_offset += from;
            piece.file_offset = piece.file_offset.saturating_add(u64::from(from));
            piece.len = to - from;
            piece.crc = Crc32c::of(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::{block::Piece, id::InodeId, payload::Gathered};

    fn read(mut at: u32, parts: [&'static str; 3]) -> BlockBytes {
        let piece = |part: &str| {
            let (block_offset, len) = (at, u32::try_from(part.len()).unwrap());
            at += len;
            Piece {
                block_offset,
                len,
                crc: Crc32c::of(part.as_bytes()),
                inode: InodeId(2),
                file_offset: u64::from(block_offset),
                sequence: 0,
            }
        };
        BlockBytes {
            pieces: parts.map(piece).into(),
            bytes: Gathered(parts.map(Into::into).into()),
        }
    }

    #[test]
    fn outer_pieces_lose_the_bytes_beyond_the_limit() {
        let mut whole = read(10, ["abc", "def", "ghi"]);
        trim(&mut whole, 12..17);
        assert_eq!(whole, read(12, ["c", "def", "g"]));
    }
}
