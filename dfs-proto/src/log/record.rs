//! The on-disk format of the master's log: encodes and validates records and segment headers.
//!
//! ```text
//!  0  magic "dfsR"                 4   little-endian throughout
//!  4  crc32c of bytes 8 to the end of the payload
//!  8  crc of the previous record (of the segment's header for the first one)
//! 12  length of the payload        4
//! 16  sequence of the segment      4
//! 20  crc of the segment's header  4
//! 24  index                        8
//! 32  term                         8
//! 40  node                         4
//! 44  kind, from 1                 1   then 3 zeros
//! 48  synced up to                 8   (segment sequence << 32 | offset) when this was written
//! 56  payload, then zeros up to a multiple of 8
//! ```
//!
//! A record is valid if its magic, sequence, lengths and checksum match: it was written completely,
//! in the segment's current generation. It belongs to the log if it also carries its predecessor's
//! checksum. Leftovers in a recycled segment fail the sequence check, and those of a cut tail break
//! the chain. Neither has to be wiped.
//!
//! Payloads contain user data, including small files. A user cannot forge a record there, because
//! the segment header's checksum depends on everything logged before it.
//!
//! Each segment begins with a 64-byte [`SegmentHeader`]. The format lives in this crate because
//! standby minions receive the log as raw segment bytes. The header has these fields:
//!
//! | offset | bytes | field |
//! |--:|--:|---|
//! | 0 | 8 | `dfsLog2\n`; or `dfsLog1\n`, whose records hold 0 as the segment header's checksum |
//! | 8 | 4 | checksum of bytes 16 to 63 |
//! | 16 | 4 | sequence number, as in the file name |
//! | 20 | 4 | file size |
//! | 24 | 4 | checksum of the previous segment's last record; 0 in the first segment |
//! | 32 | 16 | file system id |

use crate::{checksum::Crc32c, id::FilesystemId};
use serde::{Deserialize, Serialize};

/// Bytes of a record before its payload.
pub const RECORD_HEADER_BYTES: usize = 56;

const MAGIC: [u8; 4] = *b"dfsR";

/// Bytes of a segment before its records.
pub const SEGMENT_HEADER_BYTES: u32 = 64;
const SEGMENT_MAGIC: [u8; 8] = *b"dfsLog2\n";
/// The magic of older segments, whose records store 0 as the header checksum.
const UNMARKED_MAGIC: [u8; 8] = *b"dfsLog1\n";

/// The type of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Kind {
    /// An entry without commands, logged by a new leader.
    Blank,
    /// An entry of commands.
    Commands,
    /// An entry with a new membership, which has each member's address, machine and identity as JSON.
    Membership,
    /// Not an entry: all entries after `index` are void.
    Truncate,
    /// Not an entry: only records how far the log is synced.
    Mark,
}

impl Kind {
    /// Whether the record occupies a log index.
    pub fn is_entry(self) -> bool {
        matches!(self, Kind::Blank | Kind::Commands | Kind::Membership)
    }

    fn code(self) -> u8 {
        match self {
            Kind::Blank => 1,
            Kind::Commands => 2,
            Kind::Membership => 3,
            Kind::Truncate => 4,
            Kind::Mark => 5,
        }
    }

    fn of(code: u8) -> Option<Kind> {
        [
            Kind::Blank,
            Kind::Commands,
            Kind::Membership,
            Kind::Truncate,
            Kind::Mark,
        ]
        .into_iter()
        .find(|kind| kind.code() == code)
    }
}

/// The Raft log id of an entry.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Place {
    /// The term of the leader that logged the entry.
    pub term: u64,
    /// That leader's id.
    pub node: u32,
    /// The log index.
    pub index: u64,
}

impl Place {
    /// Whether the index is valid: indexes start at 1 and must have a successor.
    pub fn is_possible(&self) -> bool {
        (1..u64::MAX).contains(&self.index)
    }
}

/// A master's vote. Votes are ordered like their fields.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Vote {
    /// The term.
    pub term: u64,
    /// The candidate's or leader's id.
    pub node: u32,
    /// Whether a majority has granted the vote.
    pub committed: bool,
}

/// A byte position in the log: segment and offset.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Spot {
    /// Sequence of the segment.
    pub segment: u32,
    /// Offset in its file.
    pub offset: u32,
}

impl Spot {
    fn packed(self) -> u64 {
        u64::from(self.segment) << 32 | u64::from(self.offset)
    }

    fn unpacked(packed: u64) -> Spot {
        let part = |bits: u64| u32::try_from(bits & u64::from(u32::MAX)).expect("32 bits");
        Spot {
            segment: part(packed >> 32),
            offset: part(packed),
        }
    }
}

/// The generation of a segment file. Files are recycled, so each record names its generation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Life {
    /// Sequence of the segment.
    pub segment: u32,
    /// Checksum of the segment's header.
    pub mark: u32,
}

/// A record without its payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The record type.
    pub kind: Kind,
    /// The entry's log id. For a truncation, the last retained entry; for a mark, the preceding
    /// entry.
    pub place: Place,
    /// The segment generation that the record was written in.
    pub life: Life,
    /// Checksum of the previous record.
    pub before: u32,
    /// The log's known synced position when the record was written.
    pub synced: Spot,
}

/// A valid record parsed from a buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Found<'a> {
    /// The header.
    pub header: Header,
    /// The checksum, which the next record repeats.
    pub crc: u32,
    /// The payload.
    pub payload: &'a [u8],
}

/// Returns the padded size of a record with this payload length.
pub fn record_bytes(payload: usize) -> usize {
    (RECORD_HEADER_BYTES + payload).next_multiple_of(8)
}

/// Appends a record to `into` and returns its checksum.
pub fn write_record(into: &mut Vec<u8>, header: &Header, payload: &[u8]) -> u32 {
    let length = u32::try_from(payload.len()).expect("an entry is far below 4 GiB");
    let mut head = [0u8; RECORD_HEADER_BYTES];
    head[0..4].copy_from_slice(&MAGIC);
    head[8..12].copy_from_slice(&header.before.to_le_bytes());
    head[12..16].copy_from_slice(&length.to_le_bytes());
    head[16..20].copy_from_slice(&header.life.segment.to_le_bytes());
    head[20..24].copy_from_slice(&header.life.mark.to_le_bytes());
    head[24..32].copy_from_slice(&header.place.index.to_le_bytes());
    head[32..40].copy_from_slice(&header.place.term.to_le_bytes());
    head[40..44].copy_from_slice(&header.place.node.to_le_bytes());
    head[44] = header.kind.code();
    head[48..56].copy_from_slice(&header.synced.packed().to_le_bytes());
    let crc = Crc32c::of_parts([&head[8..], payload]).0;
    head[4..8].copy_from_slice(&crc.to_le_bytes());
    let start = into.len();
    into.extend_from_slice(&head);
    into.extend_from_slice(payload);
    into.resize(start + record_bytes(payload.len()), 0);
    crc
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

/// Returns the unverified record size that the header at the start of `bytes` claims. Returns
/// `None` if the header is incomplete or has the wrong magic.
pub fn announced_bytes(bytes: &[u8]) -> Option<usize> {
    let head = bytes.get(..RECORD_HEADER_BYTES)?;
    let length = usize::try_from(u32_at(head, 12)).ok()?;
    (head[0..4] == MAGIC).then(|| record_bytes(length))
}

/// Parses the record at the start of `bytes`, if it is valid in generation `life`.
pub fn read_record(bytes: &[u8], life: Life) -> Option<Found<'_>> {
    let head = bytes.get(..RECORD_HEADER_BYTES)?;
    if head[0..4] != MAGIC || (u32_at(head, 16), u32_at(head, 20)) != (life.segment, life.mark) {
        return None;
    }
    let length = usize::try_from(u32_at(head, 12)).ok()?;
    let payload = bytes.get(RECORD_HEADER_BYTES..)?.get(..length)?;
    let crc = u32_at(head, 4);
    if Crc32c::of_parts([&head[8..], payload]).0 != crc {
        return None;
    }
    let header = Header {
        kind: Kind::of(head[44])?,
        place: Place {
            term: u64_at(head, 32),
            node: u32_at(head, 40),
            index: u64_at(head, 24),
        },
        life,
        before: u32_at(head, 8),
        synced: Spot::unpacked(u64_at(head, 48)),
    };
    Some(Found {
        header,
        crc,
        payload,
    })
}

/// The header of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    /// The segment's sequence number.
    pub sequence: u32,
    /// The file size in bytes.
    pub bytes: u32,
    /// Checksum of the previous segment's last record; 0 in the first segment.
    pub before: u32,
    /// The file system.
    pub filesystem: FilesystemId,
    /// Whether records carry this header's checksum. Builds before December 2026 omitted it.
    pub marks: bool,
}

impl SegmentHeader {
    /// Returns the generation that the segment's records carry, given the header's checksum.
    pub fn life(&self, crc: u32) -> Life {
        Life {
            segment: self.sequence,
            mark: if self.marks { crc } else { 0 },
        }
    }

    /// Returns the encoded header and its checksum, which the first record repeats.
    pub fn encode(&self) -> ([u8; 64], u32) {
        let mut head = [0u8; 64];
        let magic = if self.marks {
            SEGMENT_MAGIC
        } else {
            UNMARKED_MAGIC
        };
        head[0..8].copy_from_slice(&magic);
        head[16..20].copy_from_slice(&self.sequence.to_le_bytes());
        head[20..24].copy_from_slice(&self.bytes.to_le_bytes());
        head[24..28].copy_from_slice(&self.before.to_le_bytes());
        head[32..48].copy_from_slice(&self.filesystem.0.to_le_bytes());
        let crc = Crc32c::of(&head[16..]).0;
        head[8..12].copy_from_slice(&crc.to_le_bytes());
        (head, crc)
    }

    /// Returns the decoded header and its checksum, if the bytes are valid.
    pub fn decode(head: &[u8]) -> Option<(SegmentHeader, u32)> {
        let head: &[u8; 64] = head.get(..64)?.try_into().ok()?;
        let word = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        let filesystem = u128::from_le_bytes(head[32..48].try_into().expect("sixteen bytes"));
        let decoded = SegmentHeader {
            sequence: word(16),
            bytes: word(20),
            before: word(24),
            filesystem: FilesystemId(filesystem),
            marks: head[0..8] == SEGMENT_MAGIC,
        };
        let (again, crc) = decoded.encode();
        (again == *head).then_some((decoded, crc))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFE: Life = Life {
        segment: 7,
        mark: 0x0a0b_0c0d,
    };

    fn sample() -> Header {
        Header {
            kind: Kind::Commands,
            place: Place {
                term: 3,
                node: 1,
                index: 42,
            },
            life: LIFE,
            before: 0x0102_0304,
            synced: Spot {
                segment: 6,
                offset: 4096,
            },
        }
    }

    #[test]
    fn golden_bytes() {
        let mut bytes = Vec::new();
        let crc = write_record(&mut bytes, &sample(), b"hello");
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        let expected = format!(
            "64667352{}0403020105000000070000000d0c0b0\
             a2a000000000000000300000000000000010000000200000000100000060000006\
             8656c6c6f000000",
            crc.to_le_bytes()
                .iter()
                .map(|b| format!("{b:02x}"))
                .collect::<String>()
        );
        assert_eq!(hex, expected);
        assert_eq!(crc, GOLDEN_CRC);
    }

    const GOLDEN_CRC: u32 = 1_181_767_974;

    #[test]
    fn records_round_trip_and_damaged_ones_are_rejected() {
        let mut bytes = Vec::new();
        let crc = write_record(&mut bytes, &sample(), b"hello");
        assert_eq!(bytes.len(), record_bytes(5));
        let found = read_record(&bytes, LIFE).expect("good");
        assert_eq!(
            (found.header, found.crc, found.payload),
            (sample(), crc, &b"hello"[..])
        );
        for life in [Life { segment: 8, ..LIFE }, Life { mark: 0, ..LIFE }] {
            assert_eq!(read_record(&bytes, life), None);
        }
        for cut in 0..RECORD_HEADER_BYTES + 5 {
            assert_eq!(read_record(&bytes[..cut], LIFE), None);
        }
        for bit in 0..(RECORD_HEADER_BYTES + 5) * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read_record(&flipped, LIFE), None, "bit {bit}");
        }
    }

    #[test]
    fn golden_segment_header() {
        let header = SegmentHeader {
            sequence: 0x2a,
            bytes: 1 << 24,
            before: 0x0102_0304,
            filesystem: FilesystemId(0x1f),
            marks: true,
        };
        let (bytes, crc) = header.encode();
        let hex: String = bytes.iter().map(|b| format!("{b:02x}")).collect();
        let crc_hex: String = crc
            .to_le_bytes()
            .iter()
            .map(|b| format!("{b:02x}"))
            .collect();
        let expected = format!(
            "6466734c6f67320a{crc_hex}000000002a00000000000001040302010000000\
             01f{}",
            "0".repeat(62)
        );
        assert_eq!(hex, expected);
        assert_eq!(SegmentHeader::decode(&bytes), Some((header, crc)));
        assert_eq!(header.life(crc).mark, crc);
        let old = SegmentHeader {
            marks: false,
            ..header
        };
        let (old_bytes, crc) = old.encode();
        assert_eq!(SegmentHeader::decode(&old_bytes), Some((old, crc)));
        assert_eq!(old.life(crc).mark, 0);
        for bit in 0..64 * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&flipped), None, "bit {bit}");
        }
    }
}
