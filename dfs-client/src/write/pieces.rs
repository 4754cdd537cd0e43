//! Splits file data into appends and their checksummed pieces.

use bytes::{Bytes, BytesMut};
use dfs_proto::{
    block::Piece,
    checksum::Crc32c,
    extent::{Extent, PIECE_BYTES},
    id::{BlockId, InodeId},
    session::redo::{MARKER, mark},
    time::Timestamp,
};

/// Maximum payload bytes per append.
pub(crate) const APPEND_BYTES_MAX: usize = 1 << 20;

/// Maximum pieces per append.
pub(crate) const APPEND_PIECES_MAX: usize = 512;

/// Contiguous bytes of a file: its inode, the offset in it, and the bytes.
pub(crate) type Segment = (InodeId, u64, Bytes);

/// The bytes that go into one append.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    /// In write order.
    pub(crate) segments: Vec<Segment>,
    /// Bytes of all segments.
    pub(crate) bytes: u32,
    /// The checksum of each piece; computed once, however often the load is sent.
    crcs: Vec<Crc32c>,
    /// For redo commits: the time of each file's commit.
    pub(crate) times: Vec<(InodeId, Timestamp)>,
    /// The client sends it to each replica. It must then be the only append in flight to its block.
    pub(crate) is_direct: bool,
}

/// Splits segments into loads of at most [`APPEND_BYTES_MAX`] and [`APPEND_PIECES_MAX`].
pub(crate) fn loads(segments: impl IntoIterator<Item = Segment>) -> Vec<Load> {
    let mut loads: Vec<Load> = Vec::new();
    let mut segments = segments.into_iter();
    let mut next = segments.next();
    while let Some((inode, at, mut bytes)) = next.take() {
        let last = loads.last_mut();
        let full = last.as_ref().is_none_or(|l| {
            l.bytes as usize >= APPEND_BYTES_MAX || l.crcs.len() >= APPEND_PIECES_MAX
        });
        if full {
            loads.push(Load {
                segments: Vec::new(),
                bytes: 0,
                crcs: Vec::new(),
                times: Vec::new(),
                is_direct: false,
            });
        }
        let load = loads.last_mut().expect("there is one");
        let room = APPEND_BYTES_MAX - load.bytes as usize;
        let here = bytes.split_to(bytes.len().min(room));
        let crcs = here.chunks(PIECE_BYTES as usize).map(Crc32c::of);
        load.crcs.extend(crcs);
        load.bytes += u32::try_from(here.len()).expect("at most 1 MiB");
        let after = at + here.len() as u64;
        load.segments.push((inode, at, here));
        next = match bytes.is_empty() {
            true => segments.next(),
            false => Some((inode, after, bytes)),
        };
    }
    loads
}

impl Load {
    /// Lays the load out contiguously from `block_offset`, and returns its pieces and extents.
    pub(crate) fn cut(
        &self,
        block: BlockId,
        block_offset: u32,
        sequence: u64,
    ) -> (Vec<Piece>, Vec<Extent>) {
        let mut at = block_offset;
        let mut pieces = Vec::new();
        let mut extents = Vec::new();
        for (inode, file_offset, bytes) in &self.segments {
            let len = u32::try_from(bytes.len()).expect("at most 1 MiB");
            extents.push(Extent {
                file_offset: *file_offset,
                len,
                block,
                block_offset: at,
            });
            let mut file_offset = *file_offset;
            for part in bytes.chunks(PIECE_BYTES as usize) {
                let len = u32::try_from(part.len()).expect("at most a piece");
                pieces.push(Piece {
                    block_offset: at,
                    len,
                    crc: self.crcs[pieces.len()],
                    inode: *inode,
                    file_offset,
                    sequence: sequence + pieces.len() as u64,
                });
                at += len;
                file_offset += u64::from(len);
            }
        }
        let commits = pieces.chunk_by_mut(|one, next| one.inode == next.inode);
        let commits = commits.filter(|commit| commit[0].inode != MARKER);
        for (commit, (_, mtime)) in commits.zip(&self.times) {
            for (piece, left) in commit.iter_mut().rev().zip(0..) {
                piece.sequence = mark(*mtime, left == 0).expect("the file has checked its time");
            }
        }
        (pieces, extents)
    }

    /// Concatenates the segments. A single segment is not copied.
    pub(crate) fn payload(&self) -> Bytes {
        if let [(.., bytes)] = &self.segments[..] {
            return bytes.clone();
        }
        let mut all = BytesMut::with_capacity(self.bytes as usize);
        for (.., bytes) in &self.segments {
            all.extend_from_slice(bytes);
        }
        all.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_byte_is_in_one_piece(lens in prop::collection::vec(1usize..300_000, 1..12), base in 0u32..1000) {
            let mut at = 0u64;
            let all = Bytes::from(Vec::from_iter(0..253u8).repeat(1200));
            let segments: Vec<(u64, Bytes)> = lens.iter().map(|len| {
                let start = at + 5;
                at = start + *len as u64;
                (start, all.slice(..*len))
            }).collect();
            let total: usize = lens.iter().sum();
            let mut seen = 0usize;
            let mut file: Vec<(u64, Bytes)> = Vec::new();
            for load in loads(segments.iter().map(|(at, bytes)| (InodeId(3), *at, bytes.clone()))) {
                prop_assert!(load.bytes as usize <= APPEND_BYTES_MAX);
                let (pieces, extents) = load.cut(BlockId(4), base, 10);
                let payload = load.payload();
                let mut offset = base;
                for piece in &pieces {
                    prop_assert!(piece.len > 0 && piece.len <= PIECE_BYTES);
                    prop_assert_eq!(piece.block_offset, offset);
                    let from = (offset - base) as usize;
                    prop_assert_eq!(Crc32c::of(&payload[from..from + piece.len as usize]), piece.crc);
                    offset += piece.len;
                }
                prop_assert_eq!((offset - base) as usize, payload.len());
                for e in &extents {
                    let from = (e.block_offset - base) as usize;
                    file.push((e.file_offset, payload.slice(from..from + e.len as usize)));
                }
                seen += payload.len();
            }
            prop_assert_eq!(seen, total);
            let joined = |parts: &[(u64, Bytes)]| {
                let mut runs: Vec<(u64, Vec<u8>)> = Vec::new();
                for (at, bytes) in parts {
                    match runs.last_mut() {
                        Some((start, run)) if *start + run.len() as u64 == *at => run.extend_from_slice(bytes),
                        _ => runs.push((*at, bytes.to_vec())),
                    }
                }
                runs
            };
            prop_assert!(joined(&file) == joined(&segments));
        }
    }
}
