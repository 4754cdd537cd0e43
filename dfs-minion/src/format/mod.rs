//! The on-disk format of a block file: a header, the pieces, and a footer once sealed.
//!
//! ```text
//! header (64) | piece header (64) payload | piece header (64) payload | ... | index | trailer (64)
//! ```
//!
//! All numbers are little-endian. Every part has its own CRC-32C. Checksums of piece headers and
//! trailers also cover the block id, which exposes bytes from another block.
//! docs/internals/on-disk.md has the full description, and the tests here pin its golden bytes.

mod footer;
mod header;
mod holes;

pub(crate) use dfs_proto::block_file::{
    HEADER_BYTES, PIECE_HEADER_BYTES, PIECE_MAGIC, PIECES_MAX, PieceHeader,
};
pub(crate) use footer::{TRAILER_BYTES, Trailer, decode_index, encode_index};
pub(crate) use header::BlockHeader;
pub(crate) use holes::{HOLES_BYTES_MAX, Holes};

use dfs_proto::extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX};

/// Whether a block can have this length and piece count. Decoders check this before either value
/// sizes an allocation or a loop.
fn is_possible(length: u32, pieces: u32) -> bool {
    let bounded = length <= BLOCK_BYTES_MAX && pieces as usize <= PIECES_MAX;
    bounded
        && pieces <= length
        && u64::from(length) <= u64::from(pieces) * u64::from(PIECE_BYTES_MAX)
}

/// The version of the format that is written; the only one that is read.
pub(crate) const FORMAT_VERSION: u16 = 1;
