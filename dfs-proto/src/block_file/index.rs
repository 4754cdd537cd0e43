//! The piece index, which maps a block's payload offsets to offsets in its file.
//!
//! One `u32` per piece suffices. All headers have the same size, so a piece's file offset follows
//! from its number and payload offset.

use super::piece::{PIECE_HEADER_BYTES, PieceHeader};
use crate::{block::Piece, checksum::Crc32c, extent::PIECE_BYTES_MAX, id::BlockId};
use bytes::Bytes;
use std::ops::Range;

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
