//! Redo commits: small synced writes that return before the masters' log has them.
//!
//! A session appends them to its *redo block*, and marks the pieces so that they describe the commit.
//! It logs each [`Record`] soon afterwards. If it cannot, the leader reads them from a replica.
//! docs/internals/redo.md has the invariants R1 to R5.

use crate::{
    block::Piece,
    extent::Extent,
    id::{BlockId, InodeId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// The most files that one span admits.
pub const FILES_MAX: usize = 1024;
/// The most pieces of a redo block that the log may lack.
pub const UNLOGGED_PIECES_MAX: usize = 4096;

/// The inode of a piece of one byte that is no commit. Its file offset is a position in the masters' log, on
/// which the later commits build.
pub const MARKER: InodeId = InodeId(0);

/// The bit of [`Piece::sequence`] that ends a commit. The other bits are its time in nanoseconds.
const LAST: u64 = 1 << 63;

/// A step of a *span*: the time in which a session has a redo block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Redo {
    /// Begins a span, or admits more files to it. Returns `Done`.
    Begin {
        /// An open block of the session.
        block: BlockId,
        /// Its synced length, which is not zero. An empty replica can thus be told from a lost one.
        length: u32,
        /// The open files that its commits may change.
        files: Vec<InodeId>,
    },
    /// In a batch: the next commit. One that is logged already changes nothing.
    Log(Record),
    /// Logs the remaining commits and ends the span. Later bytes of the block are void. Returns `Done`.
    End(Vec<Record>),
}

/// One commit in a redo block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    /// The file.
    pub inode: InodeId,
    /// The time of the writes.
    pub mtime: Timestamp,
    /// The new bytes, which are contiguous in the block.
    pub extents: Vec<Extent>,
}

/// The [`Piece::sequence`] in a commit at `mtime`. Returns `None` for a time that does not fit.
pub fn mark(mtime: Timestamp, is_last: bool) -> Option<u64> {
    let nanos = u64::try_from(mtime.as_nanos()).ok().filter(|n| *n < LAST)?;
    Some(if is_last { nanos | LAST } else { nanos })
}

impl Record {
    /// The whole commits in contiguous pieces of a block. A crash may have torn the last one. They end at
    /// the first [`MARKER`] whose position the log `lacks`.
    pub fn all_in(block: BlockId, pieces: &[Piece], lacks: impl Fn(u64) -> bool) -> Vec<Record> {
        let (mut records, mut extents) = (Vec::new(), Vec::<Extent>::new());
        let pieces = pieces
            .iter()
            .take_while(|piece| piece.inode != MARKER || !lacks(piece.file_offset));
        for piece in pieces.filter(|piece| piece.inode != MARKER) {
            let next = Extent {
                file_offset: piece.file_offset,
                len: piece.len,
                block,
                block_offset: piece.block_offset,
            };
            match extents.last_mut() {
                Some(last) if last.continues_with(&next) => last.len += next.len,
                _ => extents.push(next),
            }
            if piece.sequence & LAST != 0 {
                records.push(Record {
                    inode: piece.inode,
                    mtime: Timestamp::from_nanos((piece.sequence & !LAST).into()),
                    extents: std::mem::take(&mut extents),
                });
            }
        }
        records
    }

    /// The block, with the start and the end of the bytes in it. Returns `None` unless they are contiguous.
    pub fn place(&self) -> Option<(BlockId, u32, u32)> {
        let first = self.extents.first()?;
        let end = self
            .extents
            .iter()
            .try_fold(first.block_offset, |at, one| {
                let follows = (one.block, one.block_offset) == (first.block, at) && one.len > 0;
                at.checked_add(one.len).filter(|_| follows)
            })?;
        Some((first.block, first.block_offset, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::Crc32c;

    #[test]
    fn only_whole_commits_are_read_back() {
        let (block, mtime) = (BlockId(9), Timestamp::from_nanos(1 << 61));
        let pieces = [(2, 0, false), (2, 10, true), (3, 70, false), (3, 5, true)];
        let pieces = Vec::from_iter(pieces.into_iter().zip(0..).map(
            |((inode, file_offset, is_last), at)| Piece {
                block_offset: 1 + 10 * at,
                len: 10,
                crc: Crc32c(0),
                inode: InodeId(inode),
                file_offset,
                sequence: mark(mtime, is_last).unwrap(),
            },
        ));
        let read = |count| {
            let records = Record::all_in(block, &pieces[..count], |_| false).into_iter();
            Vec::from_iter(
                records.map(|one| (one.inode.0, one.mtime, one.extents.len(), one.place())),
            )
        };
        let first = (2, mtime, 1, Some((block, 1, 21)));
        assert_eq!(read(1), []);
        assert_eq!([read(2), read(3)], [[first], [first]]);
        assert_eq!(read(4), [first, (3, mtime, 2, Some((block, 21, 41)))]);
        assert_eq!(mark(Timestamp::from_nanos(-1), true), None);
        let mut marked = pieces.clone();
        marked.insert(
            2,
            Piece {
                inode: MARKER,
                file_offset: 8,
                ..pieces[1]
            },
        );
        let count = |log_end| Record::all_in(block, &marked, |at| at > log_end).len();
        assert_eq!([7, 8].map(count), [1, 2]);
    }
}
