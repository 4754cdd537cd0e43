//! The manifest of a stripe, which ends each of its shards (C6).
//!
//! A shard is a sealed block file. Its id has the top bit set, and its index in the lowest five bits. Its payload has
//! three parts:
//!
//! | part | content |
//! |---|---|
//! | body | A data shard has frames, then zeros. A parity shard has the Reed-Solomon code of reed-solomon-simd 3, or a copy if there is one data shard. All bodies have one length, a multiple of 64. |
//! | manifest | Equal in all shards: the version byte 1, then postcard. See `Fields`. |
//! | trailer | The manifest's length and CRC-32C, in 4 bytes each |
//!
//! A frame holds consecutive pieces with their headers, 32 KiB or just above. It is compressed with zstd, unless that
//! saves less than a sixteenth.

use bytes::Bytes;
use dfs_proto::{
    block_file::{PIECE_HEADER_BYTES, PIECES_MAX, Span},
    checksum::Crc32c,
    cold::{Outline, StripeId, StripeShape},
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES_MAX},
    id::BlockId,
};
use serde::{Deserialize, Serialize};

/// The format version, which also names the codecs: zstd, and Reed-Solomon over GF(2^16) as in Leopard.
const VERSION: u8 = 1;
/// The manifest's length and checksum, which follow it.
pub(super) const TRAILER_BYTES: u32 = 8;
/// The longest manifest with its trailer. A block has fewer than 5,000 frames, of at most 14 bytes each.
pub(super) const TAIL_BYTES_MAX: u32 = 128 << 10;
/// The code works on columns of this width. It returns wrong bytes for a range that splits one.
pub(super) const COLUMN_BYTES: u32 = 64;
/// A frame ends with the piece that makes it this long, headers included.
pub(super) const FRAME_BYTES: usize = 32 << 10;
const FRAME_BYTES_MAX: usize = FRAME_BYTES + PIECE_HEADER_BYTES + PIECE_BYTES_MAX as usize;

/// Consecutive pieces with their headers, compressed together.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Frame {
    /// The dead bytes of the block before the frame.
    pub(super) gap: u32,
    /// Payload bytes.
    pub(super) len: u32,
    pub(super) pieces: u32,
    /// The bytes in the shard. If they equal the pieces with their headers, the frame is raw.
    pub(super) stored: u32,
}

/// The stored form.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Fields {
    pub(super) stripe: StripeId,
    pub(super) block: BlockId,
    pub(super) length: u32,
    pub(super) hole_bytes: u32,
    pub(super) shape: StripeShape,
    pub(super) body_bytes: u32,
    /// The frames of each data shard.
    pub(super) frames: Vec<Vec<Frame>>,
    /// The checksum of each shard's body.
    pub(super) sums: Vec<Crc32c>,
}

impl Fields {
    /// Encodes the manifest with its trailer.
    pub(super) fn tail(&self) -> Bytes {
        let mut bytes = postcard::to_extend(self, vec![VERSION]).expect("plain data serialises");
        let (len, sum) = (
            u32::try_from(bytes.len()).expect("is short"),
            Crc32c::of(&bytes),
        );
        bytes.extend(len.to_le_bytes().into_iter().chain(sum.0.to_le_bytes()));
        bytes.into()
    }
}

/// A frame's place in the block and in its shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Located {
    /// Its `position` is the offset in the shard.
    pub(super) span: Span,
    pub(super) shard: u8,
    pub(super) stored: u32,
}

impl Located {
    /// The range in the shard.
    pub(super) fn range(&self) -> (u32, u32) {
        let start = u32::try_from(self.span.position).expect("is within a shard");
        (start, start + self.stored)
    }

    pub(super) fn is_raw(&self) -> bool {
        self.stored as usize == self.span.file_bytes
    }
}

/// A valid manifest.
#[derive(Debug)]
pub(super) struct Manifest {
    pub(super) outline: Outline,
    pub(super) sums: Vec<Crc32c>,
    /// All frames, in block order.
    pub(super) frames: Vec<Located>,
    /// The encoded manifest with its trailer.
    pub(super) tail: Bytes,
}

impl Manifest {
    /// Decodes the manifest with which `bytes` end.
    pub(super) fn decode(bytes: &[u8]) -> Option<Manifest> {
        let (rest, sum) = bytes.split_last_chunk()?;
        let (rest, len) = rest.split_last_chunk()?;
        let (len, checksum) = (u32::from_le_bytes(*len), Crc32c(u32::from_le_bytes(*sum)));
        let start = rest
            .len()
            .checked_sub(len as usize)
            .filter(|_| len <= TAIL_BYTES_MAX - TRAILER_BYTES)?;
        let encoded = rest[start..]
            .strip_prefix(&[VERSION])
            .filter(|_| Crc32c::of(&rest[start..]) == checksum)?;
        let fields: Fields = postcard::from_bytes(encoded).ok()?;
        let Fields {
            stripe,
            block,
            length,
            hole_bytes,
            shape,
            body_bytes,
            ..
        } = fields;
        let shard_bytes = body_bytes.checked_add(len + TRAILER_BYTES)?;
        let is_sound = shape.is_valid()
            && length <= BLOCK_BYTES_MAX
            && body_bytes > 0
            && body_bytes.is_multiple_of(COLUMN_BYTES)
            && (fields.frames.len(), fields.sums.len())
                == (shape.data.into(), shape.shards().into());
        Some(Manifest {
            outline: Outline {
                stripe,
                block,
                length,
                hole_bytes,
                shape,
                body_bytes,
                shard_bytes,
                checksum,
            },
            frames: is_sound.then(|| locate(&fields))??,
            sums: fields.sums,
            tail: Bytes::copy_from_slice(&bytes[start..]),
        })
    }

    /// The frames that cover payload `[start, end)`, unless a part of it is dead.
    pub(super) fn cover(&self, start: u32, end: u32) -> Option<&[Located]> {
        let first = self.frames.partition_point(|frame| frame.span.end <= start);
        let after = self.frames.partition_point(|frame| frame.span.start < end);
        let frames = self.frames.get(first..after)?;
        let is_whole = frames.first()?.span.start <= start
            && frames.last()?.span.end >= end
            && frames
                .windows(2)
                .all(|two| two[0].span.end == two[1].span.start);
        is_whole.then_some(frames)
    }

    /// The ranges of the block that no frame has.
    pub(super) fn holes(&self) -> Vec<(u32, u32)> {
        let ends = [0]
            .into_iter()
            .chain(self.frames.iter().map(|frame| frame.span.end));
        let starts = self
            .frames
            .iter()
            .map(|frame| frame.span.start)
            .chain([self.outline.length]);
        ends.zip(starts)
            .filter(|(end, start)| end < start)
            .collect()
    }

    /// The checksum of a shard's whole payload.
    pub(super) fn sum(&self, index: u8) -> Option<Crc32c> {
        let body = self.sums.get(usize::from(index))?;
        Some(body.then(Crc32c::of(&self.tail), self.tail.len() as u64))
    }
}

fn locate(fields: &Fields) -> Option<Vec<Located>> {
    let (mut located, mut end) = (Vec::new(), 0_u32);
    for (shard, frames) in (0..).zip(&fields.frames) {
        let mut at = 0_u32;
        for frame in frames {
            let start = end.checked_add(frame.gap)?;
            end = start
                .checked_add(frame.len)
                .filter(|end| start < *end && *end <= fields.length)?;
            let file_bytes =
                frame.len as usize + (frame.pieces as usize).min(PIECES_MAX) * PIECE_HEADER_BYTES;
            if file_bytes > FRAME_BYTES_MAX || !(1..=file_bytes).contains(&(frame.stored as usize))
            {
                return None;
            }
            let span = Span {
                position: at.into(),
                file_bytes,
                start,
                end,
            };
            located.push(Located {
                span,
                shard,
                stored: frame.stored,
            });
            at = at
                .checked_add(frame.stored)
                .filter(|at| *at <= fields.body_bytes)?;
        }
    }
    Some(located)
}
