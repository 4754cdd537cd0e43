//! The pieces of a block file: their 64-byte headers, and the index of their positions.
//!
//! A minion owns the file. A client on the same machine reads pieces from a file that it has borrowed.
//! `format` in dfs-minion describes the whole file.
//!
//! The index needs one `u32` per piece. All headers have the same size, so a piece's file offset follows from
//! its number and payload offset. A header has these fields:
//!
//! | offset | bytes | field |
//! |--:|--:|---|
//! | 0 | 4 | `dfsp` |
//! | 4 | 4 | payload length |
//! | 8 | 4 | offset of the payload in the block |
//! | 12 | 4 | the block's synced length at the time of writing; never above the offset |
//! | 16 | 8 | inode that the piece was written to |
//! | 24 | 8 | offset in that file |
//! | 32 | 8 | the writer's piece counter; in a redo block, the commit's time in nanoseconds, with bit 63 set on its last piece |
//! | 40 | 4 | flags, 0 |
//! | 44 | 4 | checksum of the payload, as the writer computed it |
//! | 60 | 4 | checksum of the block id (8 bytes) and bytes 0 to 59 |

use crate::{
    block::Piece,
    checksum::Crc32c,
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX},
    id::{BlockId, InodeId},
};
use bytes::{Buf, BufMut, Bytes};
use std::ops::Range;

/// Bytes of an encoded piece header.
pub const PIECE_HEADER_BYTES: usize = 64;

/// The first bytes of every piece header. Recovery searches for them after a damaged region.
pub const PIECE_MAGIC: &[u8; 4] = b"dfsp";

/// A decoded piece header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceHeader {
    /// The piece as its writer described it.
    pub piece: Piece,
    /// The block's synced length when this piece was written. Damage below it is corruption, never
    /// a torn tail.
    pub synced: u32,
    /// None defined yet: 0.
    pub flags: u32,
}

impl PieceHeader {
    /// Encodes the header for the file of `block`.
    pub fn encode(&self, block: BlockId) -> [u8; PIECE_HEADER_BYTES] {
        let mut bytes = [0; PIECE_HEADER_BYTES];
        let mut to = &mut bytes[..];
        to.put_slice(PIECE_MAGIC);
        to.put_u32_le(self.piece.len);
        to.put_u32_le(self.piece.block_offset);
        to.put_u32_le(self.synced);
        to.put_u64_le(self.piece.inode.0);
        to.put_u64_le(self.piece.file_offset);
        to.put_u64_le(self.piece.sequence);
        to.put_u32_le(self.flags);
        to.put_u32_le(self.piece.crc.0);
        let crc = checksum(block, &bytes[..PIECE_HEADER_BYTES - 4]);
        bytes[PIECE_HEADER_BYTES - 4..].copy_from_slice(&crc.0.to_le_bytes());
        bytes
    }

    /// Decodes a header; returns `None` unless it is intact and belongs to `block`.
    pub fn decode(block: BlockId, bytes: &[u8]) -> Option<PieceHeader> {
        let bytes = bytes.get(..PIECE_HEADER_BYTES)?;
        let (body, mut crc) = bytes.split_at(PIECE_HEADER_BYTES - 4);
        let mut from = body.strip_prefix(PIECE_MAGIC)?;
        if checksum(block, body).0 != crc.get_u32_le() {
            return None;
        }
        let len = from.get_u32_le();
        let block_offset = from.get_u32_le();
        let synced = from.get_u32_le();
        let inode = InodeId(from.get_u64_le());
        let file_offset = from.get_u64_le();
        let sequence = from.get_u64_le();
        let flags = from.get_u32_le();
        let piece = Piece {
            block_offset,
            len,
            crc: Crc32c(from.get_u32_le()),
            inode,
            file_offset,
            sequence,
        };
        let end = block_offset.checked_add(len)?;
        let possible = (1..=PIECE_BYTES_MAX).contains(&len) && end <= BLOCK_BYTES_MAX;
        (possible && synced <= block_offset).then_some(PieceHeader {
            piece,
            synced,
            flags,
        })
    }
}

fn checksum(block: BlockId, body: &[u8]) -> Crc32c {
    Crc32c::of_parts([&block.0.to_le_bytes()[..], body])
}

/// Bytes of the header that precedes a block file's first piece.
pub const HEADER_BYTES: usize = 64;

/// Maximum pieces per block. Bounds a block's index to 1 MiB.
pub const PIECES_MAX: usize = 1 << 18;

/// Offsets of the pieces of a block, in order and without gaps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Index {
    starts: Vec<u32>,
    length: u32,
}

/// Consecutive whole pieces and their location in the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// Offset in the file of the first piece's header.
    pub position: u64,
    /// Bytes in the file, headers included.
    pub file_bytes: usize,
    /// Payload offset of the first piece.
    pub start: u32,
    /// Payload offset after the last piece.
    pub end: u32,
}

impl Span {
    /// Splits the span's `bytes` into verified pieces and their payloads. The error is the payload
    /// offset of the damage.
    pub fn unpack(self, block: BlockId, bytes: &Bytes) -> Result<(Vec<Piece>, Vec<Bytes>), u32> {
        let (mut pieces, mut payloads) = (Vec::new(), Vec::new());
        let (mut at, mut next) = (0, self.start);
        while next < self.end {
            let header = bytes
                .get(at..)
                .and_then(|rest| PieceHeader::decode(block, rest));
            let piece = header.ok_or(next)?.piece;
            let from = at + PIECE_HEADER_BYTES;
            at = from + piece.len as usize;
            if piece.block_offset != next || at > bytes.len() {
                return Err(next);
            }
            let payload = bytes.slice(from..at);
            if Crc32c::of(&payload) != piece.crc {
                return Err(next);
            }
            next = piece.block_end();
            pieces.push(piece);
            payloads.push(payload);
        }
        match next == self.end {
            true => Ok((pieces, payloads)),
            false => Err(self.start),
        }
    }
}

impl Index {
    /// Builds an index of pieces that begin at `starts` and end at `length`. Returns `None` if
    /// these are invalid.
    pub fn of(starts: Vec<u32>, length: u32) -> Option<Index> {
        let piece = |from: u32, to: u32| from < to && to - from <= PIECE_BYTES_MAX;
        let ascending = starts.windows(2).all(|two| piece(two[0], two[1]));
        let bounded = match (starts.first(), starts.last()) {
            (Some(first), Some(last)) => *first == 0 && piece(*last, length),
            _ => length == 0,
        };
        (ascending && bounded && starts.len() <= PIECES_MAX).then_some(Index { starts, length })
    }

    /// Payload bytes.
    pub fn length(&self) -> u32 {
        self.length
    }

    /// The number of pieces.
    pub fn pieces(&self) -> usize {
        self.starts.len()
    }

    /// Payload offsets of the pieces.
    pub fn starts(&self) -> &[u32] {
        &self.starts
    }

    /// Adds a piece at the end.
    pub fn push(&mut self, len: u32) {
        self.starts.push(self.length);
        self.length += len;
    }

    /// The file offset of the next piece or the footer.
    pub fn position_end(&self) -> u64 {
        position(self.length, self.starts.len())
    }

    /// Memory usage in bytes.
    pub fn weight(&self) -> usize {
        self.starts.capacity() * 4 + 64
    }

    /// Returns the whole pieces that cover payload `[start, end)`; `None` if the range is empty or
    /// out of bounds.
    pub fn cover(&self, start: u32, end: u32) -> Option<Span> {
        if start >= end || end > self.length {
            return None;
        }
        let first = self.starts.partition_point(|at| *at <= start) - 1;
        let after = self.starts.partition_point(|at| *at < end);
        Some(self.span(first..after))
    }

    /// Returns the payload range of the whole pieces within `[start, end)`, if any.
    pub fn within(&self, start: u32, end: u32) -> Option<(u32, u32)> {
        let first = self.starts.partition_point(|at| *at < start);
        let from = *self.starts.get(first)?;
        let upto = match end >= self.length {
            true => self.length,
            // Round `end` down to a piece boundary.
            false => self.starts[self.starts.partition_point(|at| *at <= end) - 1],
        };
        (from < upto).then_some((from, upto))
    }

    /// The index of the first pieces, up to payload offset `length`; `None` if no piece ends there.
    pub fn cut(&self, length: u32) -> Option<Index> {
        let keep = self.starts.partition_point(|at| *at < length);
        let next = self.starts.get(keep).copied().unwrap_or(self.length);
        (next == length).then(|| Index {
            starts: self.starts[..keep].to_vec(),
            length,
        })
    }

    fn span(&self, pieces: Range<usize>) -> Span {
        let start = self.starts[pieces.start];
        let end = self.starts.get(pieces.end).copied().unwrap_or(self.length);
        let payload = (end - start) as usize;
        Span {
            position: position(start, pieces.start),
            file_bytes: payload + pieces.len() * PIECE_HEADER_BYTES,
            start,
            end,
        }
    }
}

/// Returns the file offset of the header of piece number `before`, whose payload offset is `start`.
pub fn position(start: u32, before: usize) -> u64 {
    HEADER_BYTES as u64 + u64::from(start) + (before * PIECE_HEADER_BYTES) as u64
}

/// Returns the number of the piece with payload offset `start` whose header is at `position`.
/// Returns `None` if the two are inconsistent.
pub fn pieces_before(position: u64, start: u32) -> Option<usize> {
    let headers = position.checked_sub(HEADER_BYTES as u64 + u64::from(start))?;
    let whole = headers.is_multiple_of(PIECE_HEADER_BYTES as u64);
    whole
        .then(|| usize::try_from(headers / PIECE_HEADER_BYTES as u64).ok())
        .flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn header() -> PieceHeader {
        PieceHeader {
            piece: Piece {
                block_offset: 0x0102,
                len: 0x0203,
                crc: Crc32c(0x0405_0607),
                inode: InodeId(0x11),
                file_offset: 0x12,
                sequence: 0x13,
            },
            synced: 0x0101,
            flags: 0,
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = header().encode(BlockId(0x2a));
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "6466737003020000020100000101000011000000000000001200000000000000\
             1300000000000000000000000706050400000000000000000000000009cc1c4c"
        );
        assert_eq!(PieceHeader::decode(BlockId(0x2a), &bytes), Some(header()));
    }

    #[test]
    fn flipped_bits_and_a_wrong_block_id_are_detected() {
        let bytes = header().encode(BlockId(1));
        for bit in 0..PIECE_HEADER_BYTES * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(PieceHeader::decode(BlockId(1), &bad), None, "bit {bit}");
        }
        assert_eq!(PieceHeader::decode(BlockId(2), &bytes), None);
    }

    #[test]
    fn an_impossible_length_is_refused() {
        let mut long = header();
        long.piece.len = PIECE_BYTES_MAX + 1;
        assert_eq!(
            PieceHeader::decode(BlockId(1), &long.encode(BlockId(1))),
            None
        );
        let mut ahead = header();
        ahead.synced = ahead.piece.block_offset + 1;
        assert_eq!(
            PieceHeader::decode(BlockId(1), &ahead.encode(BlockId(1))),
            None
        );
    }

    #[test]
    fn a_cover_is_whole_pieces() {
        let index = Index::of(vec![0, 10, 30], 35).expect("fits");
        let span = index.cover(12, 13).expect("inside");
        assert_eq!((span.start, span.end), (10, 30));
        assert_eq!(span.position, 64 + 10 + 64);
        assert_eq!(span.file_bytes, 20 + 64);
        assert_eq!(index.cover(0, 35).expect("inside").file_bytes, 35 + 3 * 64);
        assert_eq!(index.cover(9, 10).expect("inside").end, 10);
        assert_eq!(index.cover(0, 36), None);
        assert_eq!(index.cover(5, 5), None);
        assert_eq!(index.position_end(), 64 + 35 + 3 * 64);
    }

    #[test]
    fn within_returns_only_whole_pieces() {
        let index = Index::of(vec![0, 10, 30], 35).expect("fits");
        assert_eq!(index.within(0, 35), Some((0, 35)));
        assert_eq!(index.within(1, 34), Some((10, 30)));
        assert_eq!(index.within(10, 30), Some((10, 30)));
        assert_eq!(index.within(11, 35), Some((30, 35)));
        assert_eq!(index.within(11, 34), None);
        assert_eq!(index.within(31, 99), None);
        assert_eq!(Index::default().within(0, 9), None);
    }

    #[test]
    fn a_cut_needs_a_piece_that_ends_there() {
        let index = Index::of(vec![0, 10, 30], 35).expect("fits");
        assert_eq!(index.cut(30), Index::of(vec![0, 10], 30));
        assert_eq!(index.cut(35), Some(index.clone()));
        assert_eq!(index.cut(0), Index::of(vec![], 0));
        assert_eq!(index.cut(31), None);
        assert_eq!(index.cut(36), None);
    }

    proptest! {
        #[test]
        fn cover_agrees_with_a_walk(lens in prop::collection::vec(1_u32..50, 1..40),
                                    a in 0_u32..2000, b in 0_u32..2000) {
            let mut index = Index::default();
            let mut walk = Vec::new();
            for len in lens {
                walk.push((index.length(), len, index.position_end()));
                index.push(len);
            }
            let (start, end) = (a.min(b), a.max(b));
            let hit: Vec<_> = walk.iter().filter(|(at, len, _)| at + len > start && *at < end).collect();
            match index.cover(start, end) {
                None => prop_assert!(start == end || end > index.length()),
                Some(span) => {
                    prop_assert_eq!(span.start, hit[0].0);
                    prop_assert_eq!(span.position, hit[0].2);
                    let last = hit[hit.len() - 1];
                    prop_assert_eq!(span.end, last.0 + last.1);
                    let bytes: u32 = hit.iter().map(|(_, len, _)| len + 64).sum();
                    prop_assert_eq!(span.file_bytes, bytes as usize);
                }
            }
            for (n, (at, _, place)) in walk.iter().enumerate() {
                prop_assert_eq!(pieces_before(*place, *at), Some(n));
            }
        }
    }
}
