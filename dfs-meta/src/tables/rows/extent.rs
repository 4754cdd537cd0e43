//! The rows that say where the bytes of a file are.
//!
//! - `F inode`: a small file's content, or a symlink's target.
//! - `E inode generation offset`: an extent, by file.
//! - `U block block-offset inode generation file-offset [until]`: the same extent, by block.
//! - `T inode`: the inode has extents to remove.
//! - `g inode offset`: a stretch that awaits a visit.
//! - `C g`: the progress of the pass that marks the files of earlier format levels.

use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use bytes::Bytes;
use dfs_proto::{
    extent::{BLOCK_BYTES_MAX, Extent, FileRange},
    id::{BlockId, InodeId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

/// An extent's position in a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExtentId {
    /// The file.
    pub inode: InodeId,
    /// The generation of its extents.
    pub generation: u32,
    /// Offset in the file of the first byte.
    pub offset: u64,
}

/// The location of an extent's data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ExtentRow {
    /// The length in bytes; at least 1.
    pub len: u32,
    /// The block that holds the data.
    pub block: BlockId,
    /// Offset in the block of the first byte.
    pub block_offset: u32,
}

impl ExtentRow {
    /// The extent at `offset`.
    pub fn at(&self, offset: u64) -> Extent {
        Extent {
            file_offset: offset,
            len: self.len,
            block: self.block,
            block_offset: self.block_offset,
        }
    }
}

impl From<&Extent> for ExtentRow {
    fn from(extent: &Extent) -> ExtentRow {
        ExtentRow {
            len: extent.len,
            block: extent.block,
            block_offset: extent.block_offset,
        }
    }
}

row!(ExtentRow, "extent", id: ExtentId => Key::Extent {
    inode: id.inode,
    generation: id.generation,
    offset: id.offset,
});

/// The key of an extent's reverse row.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UseId {
    /// The block.
    pub block: BlockId,
    /// Offset in the block of the first byte.
    pub block_offset: u32,
    /// The extent.
    pub extent: ExtentId,
    /// The `until` of an old extent; `None` for a present one.
    pub until: Option<u32>,
}

impl ExtentId {
    /// The key of the reverse row of this extent, or of its version that ends at `until`.
    pub fn reverse(self, row: ExtentRow, until: Option<u32>) -> UseId {
        UseId {
            block: row.block,
            block_offset: row.block_offset,
            extent: self,
            until,
        }
    }
}

/// An extent's reverse row: one reference to a block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UseRow {
    /// The extent's length.
    pub len: u32,
}

row!(UseRow, "block use", id: UseId => Key::Use {
    block: id.block,
    block_offset: id.block_offset,
    inode: id.extent.inode,
    generation: id.extent.generation,
    file_offset: id.extent.offset,
    until: id.until,
});

/// Marks an inode that has extents to remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TrimRow;

row!(TrimRow, "trim", id: InodeId => Key::Trim(id));

/// The bytes; at least one.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InlineRow(pub Bytes);

row!(InlineRow, "inline bytes", id: InodeId => Key::Inline(id));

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
        let id = ExtentId {
            inode: InodeId(3),
            generation: 1,
            offset: 1 << 20,
        };
        let row = ExtentRow {
            len: 4096,
            block: BlockId(7),
            block_offset: 65536,
        };
        golden::check(
            id,
            &row,
            "450000000000000003000000010000000000100000",
            "01802007808004",
        );
        let of = UseId {
            until: None,
            block: BlockId(7),
            block_offset: 65536,
            extent: id,
        };
        golden::check(
            of,
            &UseRow { len: 4096 },
            "550000000000000007000100000000000000000003000000010000000000100000",
            "018020",
        );
        golden::check(InodeId(3), &TrimRow, "540000000000000003", "01");
    }

    #[test]
    fn inline_golden_bytes() {
        let row = InlineRow(Bytes::from_static(b"hello"));
        golden::check(InodeId(3), &row, "460000000000000003", "010568656c6c6f");
    }

    #[test]
    fn scattered_golden_bytes() {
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
