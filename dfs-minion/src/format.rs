//! The on-disk format of a block file: a header, the pieces, and a footer once sealed.
//!
//! ```text
//! header (64) | piece header (64) payload | piece header (64) payload | ... | index | trailer (64)
//! ```
//!
//! All numbers are little-endian. Every part has its own CRC-32C. Checksums of piece headers and
//! trailers also cover the block id, which exposes bytes from another block.
//! Other bytes than the following are 0. `block_file` in dfs-proto has the piece header.
//!
//! The index holds one `u32` payload offset per piece. File offsets follow from it, because all
//! piece headers have the same size. The trailer occupies the last 64 bytes of the file.
//!
//! The header:
//!
//! | offset | bytes | field |
//! |--:|--:|---|
//! | 0 | 8 | `dfsblock` |
//! | 8 | 2 | format version, 1 |
//! | 12 | 4 | creation, nanoseconds of the second |
//! | 16 | 16 | file system |
//! | 32 | 8 | block |
//! | 40 | 8 | session of the writer |
//! | 48 | 8 | creation, seconds since 1970 (signed) |
//! | 60 | 4 | checksum of bytes 0 to 59 |
//!
//! The trailer:
//!
//! | offset | bytes | field |
//! |--:|--:|---|
//! | 0 | 8 | `dfsfoot.` |
//! | 8 | 2 | format version, 1 |
//! | 12 | 4 | number of pieces |
//! | 16 | 4 | final payload length of the block |
//! | 20 | 4 | checksum of the index |
//! | 60 | 4 | checksum of the block id (8 bytes) and bytes 0 to 59 |
//!
//! Before writing a footer, the minion syncs all preceding data and truncates the rest. The seal counts once the
//! footer is synced. An open block lacks the footer, and may end with zeros.

mod holes;

use bytes::{Buf, BufMut};
use dfs_proto::{
    checksum::Crc32c,
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX},
    id::{BlockId, FilesystemId, SessionId},
    time::Timestamp,
};

pub(crate) use dfs_proto::block_file::{
    HEADER_BYTES, PIECE_HEADER_BYTES, PIECE_MAGIC, PIECES_MAX, PieceHeader,
};
pub(crate) use holes::{HOLES_BYTES_MAX, Holes};

/// Whether a block can have this length and piece count. Decoders check this before either value
/// sizes an allocation or a loop.
fn is_possible(length: u32, pieces: u32) -> bool {
    let bounded = length <= BLOCK_BYTES_MAX && pieces as usize <= PIECES_MAX;
    bounded
        && pieces <= length
        && u64::from(length) <= u64::from(pieces) * u64::from(PIECE_BYTES_MAX)
}

/// The version of the format that is written; the only one that is read.
const FORMAT_VERSION: u16 = 1;

const HEADER_MAGIC: &[u8; 8] = b"dfsblock";

/// A decoded block file header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BlockHeader {
    /// The file system that the block belongs to.
    pub(crate) filesystem: FilesystemId,
    /// The block.
    pub(crate) block: BlockId,
    /// The session that the block was allocated to. No other session may append.
    pub(crate) session: SessionId,
    /// The file's creation time by this minion's wall clock. Breaks ties between duplicate
    /// replicas.
    pub(crate) created: Timestamp,
}

impl BlockHeader {
    /// Encodes the header.
    pub(crate) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        let mut to = &mut bytes[..];
        to.put_slice(HEADER_MAGIC);
        to.put_u16_le(FORMAT_VERSION);
        to.put_u16_le(0);
        to.put_u32_le(self.created.nanos);
        to.put_u128_le(self.filesystem.0);
        to.put_u64_le(self.block.0);
        to.put_u64_le(self.session.0);
        to.put_i64_le(self.created.seconds);
        let crc = Crc32c::of(&bytes[..HEADER_BYTES - 4]);
        bytes[HEADER_BYTES - 4..].copy_from_slice(&crc.0.to_le_bytes());
        bytes
    }

    /// Decodes a header; returns `None` unless it is intact and has this format version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<BlockHeader> {
        let bytes = bytes.get(..HEADER_BYTES)?;
        let (body, mut crc) = bytes.split_at(HEADER_BYTES - 4);
        if Crc32c::of(body).0 != crc.get_u32_le() {
            return None;
        }
        let mut from = body.strip_prefix(HEADER_MAGIC)?;
        if from.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        from.advance(2);
        let nanos = from.get_u32_le();
        Some(BlockHeader {
            filesystem: FilesystemId(from.get_u128_le()),
            block: BlockId(from.get_u64_le()),
            session: SessionId(from.get_u64_le()),
            created: Timestamp {
                seconds: from.get_i64_le(),
                nanos,
            },
        })
    }
}

/// Bytes of an encoded trailer.
pub(crate) const TRAILER_BYTES: usize = 64;

const FOOTER_MAGIC: &[u8; 8] = b"dfsfoot.";

/// A decoded trailer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Trailer {
    /// The number of pieces in the block.
    pub(crate) pieces: u32,
    /// The final payload length.
    pub(crate) length: u32,
    /// Checksum of the encoded index.
    pub(crate) index: Crc32c,
}

impl Trailer {
    /// Encodes the trailer for the file of `block`.
    pub(crate) fn encode(&self, block: BlockId) -> [u8; TRAILER_BYTES] {
        let mut bytes = [0; TRAILER_BYTES];
        let mut to = &mut bytes[..];
        to.put_slice(FOOTER_MAGIC);
        to.put_u16_le(FORMAT_VERSION);
        to.put_u16_le(0);
        to.put_u32_le(self.pieces);
        to.put_u32_le(self.length);
        to.put_u32_le(self.index.0);
        let crc = checksum(block, &bytes[..TRAILER_BYTES - 4]);
        bytes[TRAILER_BYTES - 4..].copy_from_slice(&crc.0.to_le_bytes());
        bytes
    }

    /// Decodes a trailer; returns `None` unless it is intact and belongs to `block`.
    pub(crate) fn decode(block: BlockId, bytes: &[u8]) -> Option<Trailer> {
        let bytes = bytes.get(..TRAILER_BYTES)?;
        let (body, mut crc) = bytes.split_at(TRAILER_BYTES - 4);
        if checksum(block, body).0 != crc.get_u32_le() {
            return None;
        }
        let mut from = body.strip_prefix(FOOTER_MAGIC)?;
        if from.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        from.advance(2);
        let trailer = Trailer {
            pieces: from.get_u32_le(),
            length: from.get_u32_le(),
            index: Crc32c(from.get_u32_le()),
        };
        is_possible(trailer.length, trailer.pieces).then_some(trailer)
    }
}

fn checksum(block: BlockId, body: &[u8]) -> Crc32c {
    Crc32c::of_parts([&block.0.to_le_bytes()[..], body])
}

/// Encodes an index.
pub(crate) fn encode_index(starts: &[u32]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(starts.len() * 4);
    for start in starts {
        bytes.put_u32_le(*start);
    }
    bytes
}

/// Decodes an index; returns `None` unless its length and checksum match the trailer.
pub(crate) fn decode_index(mut bytes: &[u8], trailer: &Trailer) -> Option<Vec<u32>> {
    let whole = bytes.len() == trailer.pieces as usize * 4 && Crc32c::of(bytes) == trailer.index;
    if !whole {
        return None;
    }
    let mut starts = Vec::with_capacity(trailer.pieces as usize);
    while bytes.has_remaining() {
        starts.push(bytes.get_u32_le());
    }
    Some(starts)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let header = BlockHeader {
            filesystem: FilesystemId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
            block: BlockId(0x1112),
            session: SessionId(0x2122),
            created: Timestamp {
                seconds: 0x3132,
                nanos: 0x4142,
            },
        };
        let bytes = header.encode();
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "646673626c6f636b0100000042410000100f0e0d0c0b0a090807060504030201\
             12110000000000002221000000000000323100000000000000000000fcc53fc9"
        );
        assert_eq!(BlockHeader::decode(&bytes), Some(header));
    }

    #[test]
    fn no_flipped_bit_goes_unnoticed() {
        let bytes = BlockHeader {
            filesystem: FilesystemId(7),
            block: BlockId(8),
            session: SessionId(9),
            created: Timestamp::from_nanos(10),
        }
        .encode();
        for bit in 0..HEADER_BYTES * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(BlockHeader::decode(&bad), None, "bit {bit}");
        }
        assert_eq!(BlockHeader::decode(&bytes[..63]), None);
    }

    #[test]
    fn footer_golden_bytes() {
        let index = encode_index(&[0, 0x0102]);
        assert_eq!(index, [0, 0, 0, 0, 2, 1, 0, 0]);
        let trailer = Trailer {
            pieces: 2,
            length: 0x0203,
            index: Crc32c::of(&index),
        };
        let bytes = trailer.encode(BlockId(0x2a));
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "646673666f6f742e01000000020000000302000075030e960000000000000000\
             00000000000000000000000000000000000000000000000000000000cc583dbb"
        );
        assert_eq!(Trailer::decode(BlockId(0x2a), &bytes), Some(trailer));
        assert_eq!(Trailer::decode(BlockId(0x2b), &bytes), None);
        assert_eq!(decode_index(&index, &trailer), Some(vec![0, 0x0102]));
    }

    #[test]
    fn footer_no_flipped_bit_goes_unnoticed() {
        let index = encode_index(&[0, 5, 9]);
        let trailer = Trailer {
            pieces: 3,
            length: 12,
            index: Crc32c::of(&index),
        };
        let bytes = trailer.encode(BlockId(1));
        for bit in 0..TRAILER_BYTES * 8 {
            let mut bad = bytes;
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Trailer::decode(BlockId(1), &bad), None, "bit {bit}");
        }
        for bit in 0..index.len() * 8 {
            let mut bad = index.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode_index(&bad, &trailer), None, "bit {bit}");
        }
        assert_eq!(decode_index(&index[..8], &trailer), None);
    }
}
