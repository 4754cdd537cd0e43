//! Rows that mark the parts of files which small writes have scattered.
//!
//! - `g inode offset`: a stretch that awaits a visit.
//! - `C g`: the progress of the pass that marks the files of earlier format levels.

use super::ExtentId;
use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use dfs_proto::{
    extent::{BLOCK_BYTES_MAX, FileRange},
    id::InodeId,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// An aligned part of a file, of the size of a full block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Stretch {
    /// The file.
    pub inode: InodeId,
    /// Offset in the file of the first byte.
    pub offset: u64,
}

impl Stretch {
    /// The stretch that contains a byte.
    pub fn around(inode: InodeId, offset: u64) -> Stretch {
        let offset = offset - offset % u64::from(BLOCK_BYTES_MAX);
        Stretch { inode, offset }
    }

    /// Its bytes.
    pub fn range(self) -> FileRange {
        FileRange::of(self.offset, BLOCK_BYTES_MAX.into())
    }
}

/// Marks a stretch that has got short extents.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScatteredRow {
    /// The time of the last visit, or else of the first such extent.
    pub visited: Timestamp,
    /// The time of the last such extent.
    pub changed: Timestamp,
    /// Their number since the last visit.
    pub added: u32,
}

row!(ScatteredRow, "scattered stretch", id: Stretch => Key::Scattered(id.inode, id.offset));

/// The extents from this one on may lack their marks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UnmarkedRow(pub ExtentId);

row!(UnmarkedRow, "unmarked extents", (): () => Key::Counter(Counter::Unmarked));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let row = ScatteredRow {
            added: 300,
            ..ScatteredRow::default()
        };
        let key = "6700000000000000050000000004000000";
        let id = Stretch::around(InodeId(5), 100 << 20);
        golden::check(id, &row, key, "0100000000ac02");
        let next = ExtentId {
            inode: InodeId(5),
            generation: 1,
            offset: 2,
        };
        golden::check((), &UnmarkedRow(next), "4367", "01050102");
    }
}
