//! Encodes the hole list, a sidecar file that records the punched pieces of a sealed block.
//!
//! The list is durable before any byte is punched, so zeros are never mistaken for data or
//! corruption. It also records the block's length and piece count, in case the footer is lost.
//!
//! | offset | bytes | field |
//! |--:|--:|---|
//! | 0 | 8 | `dfsholes` |
//! | 8 | 2 | format version, 1 |
//! | 12 | 4 | `count` of the last executed `Punch` order |
//! | 16 | 8 | block |
//! | 24 | 4 | payload length of the block |
//! | 28 | 4 | number of pieces in the block |
//! | 32 | 4 | number of ranges |
//! | 36 | 8 each | ranges of whole pieces: start and exclusive end as payload offsets; disjoint and ascending |
//! | | 4 | checksum of all preceding bytes |
//!
//! A read of a punched range returns `Gone`. If the list is missing or damaged, the zeroed pieces fail their
//! checksums and the replica counts as damaged. The minion deletes a list after its block, and removes any list
//! without a block.
//!
//! Flags in the piece headers would retain 64 bytes of every 4 KiB, so no disk block would be freed. A footer
//! that is replaced in place could tear.

use super::{FORMAT_VERSION, is_possible};
use bytes::{Buf, BufMut};
use dfs_proto::{checksum::Crc32c, id::BlockId};

const MAGIC: &[u8; 8] = b"dfsholes";
const FIXED_BYTES: usize = 36;
const RANGE_BYTES: usize = 8;

/// Maximum encoded size: enough for a hole at every second of 262,144 pieces.
pub(crate) const HOLES_BYTES_MAX: u64 = 2 << 20;

/// The punched ranges of a block.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Holes {
    /// The count of the last executed punch order.
    pub(crate) count: u32,
    /// The final payload length of the block.
    pub(crate) length: u32,
    /// The number of pieces in the block.
    pub(crate) pieces: u32,
    /// Payload ranges `[start, end)` of whole pieces: sorted, disjoint and not adjacent.
    pub(crate) ranges: Vec<(u32, u32)>,
}

impl Holes {
    /// Whether any byte of `[start, end)` is punched.
    pub(crate) fn overlap(&self, start: u32, end: u32) -> bool {
        let behind = self.ranges.partition_point(|(_, upto)| *upto <= start);
        self.ranges.get(behind).is_some_and(|(from, _)| *from < end)
    }

    /// Encodes the list.
    pub(crate) fn encode(&self, block: BlockId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(FIXED_BYTES + self.ranges.len() * RANGE_BYTES + 4);
        bytes.put_slice(MAGIC);
        bytes.put_u16_le(FORMAT_VERSION);
        bytes.put_u16_le(0);
        bytes.put_u32_le(self.count);
        bytes.put_u64_le(block.0);
        bytes.put_u32_le(self.length);
        bytes.put_u32_le(self.pieces);
        bytes.put_u32_le(u32::try_from(self.ranges.len()).expect("a block has fewer bytes"));
        for (start, end) in &self.ranges {
            bytes.put_u32_le(*start);
            bytes.put_u32_le(*end);
        }
        let crc = Crc32c::of(&bytes);
        bytes.put_u32_le(crc.0);
        bytes
    }

    /// Decodes a list; returns `None` unless it is intact and belongs to `block`.
    pub(crate) fn decode(block: BlockId, bytes: &[u8]) -> Option<Holes> {
        let (body, mut crc) = bytes.split_at_checked(bytes.len().checked_sub(4)?)?;
        if body.len() < FIXED_BYTES || Crc32c::of(body).0 != crc.get_u32_le() {
            return None;
        }
        let mut from = body.strip_prefix(MAGIC)?;
        if from.get_u16_le() != FORMAT_VERSION {
            return None;
        }
        from.advance(2);
        let count = from.get_u32_le();
        if from.get_u64_le() != block.0 {
            return None;
        }
        let (length, pieces) = (from.get_u32_le(), from.get_u32_le());
        let number = from.get_u32_le() as usize;
        if from.len() != number.checked_mul(RANGE_BYTES)? || !is_possible(length, pieces) {
            return None;
        }
        let ranges: Vec<(u32, u32)> = (0..number)
            .map(|_| (from.get_u32_le(), from.get_u32_le()))
            .collect();
        let apart = ranges.windows(2).all(|two| two[0].1 < two[1].0);
        let within = ranges.iter().all(|(a, b)| a < b && *b <= length);
        (apart && within).then_some(Holes {
            count,
            length,
            pieces,
            ranges,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holes() -> Holes {
        Holes {
            count: 3,
            length: 0x5000,
            pieces: 9,
            ranges: vec![(0, 0x1000), (0x2000, 0x3001)],
        }
    }

    #[test]
    fn golden_bytes() {
        let bytes = holes().encode(BlockId(0x2a));
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        assert_eq!(
            hex,
            "646673686f6c657301000000030000002a00000000000000005000000900000002000000\
             00000000001000000020000001300000dfff2ec8"
        );
        assert_eq!(Holes::decode(BlockId(0x2a), &bytes), Some(holes()));
        assert_eq!(Holes::decode(BlockId(0x2b), &bytes), None);
    }

    #[test]
    fn no_flipped_bit_and_no_cut_goes_unnoticed() {
        let bytes = holes().encode(BlockId(1));
        for bit in 0..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Holes::decode(BlockId(1), &bad), None, "bit {bit}");
        }
        for end in 0..bytes.len() {
            assert_eq!(
                Holes::decode(BlockId(1), &bytes[..end]),
                None,
                "cut at {end}"
            );
        }
    }

    #[test]
    fn overlap_with_a_hole_is_detected() {
        let holes = holes();
        let cases = [(0, 1, true), (0x1000, 0x2000, false), (0xfff, 0x1000, true)];
        for (start, end, expected) in cases {
            assert_eq!(holes.overlap(start, end), expected, "{start} {end}");
        }
        assert!(holes.overlap(0x1fff, 0x2001) && !holes.overlap(0x3001, 0x5000));
    }
}
