//! Extent rows, their reverse index by block, and the trim queue.
//!
//! - `E inode generation offset`: an extent, by file.
//! - `U block block-offset inode generation file-offset [until]`: the same extent, by block.
//! - `T inode`: the inode has extents to remove.

use crate::tables::{key::Key, row::row};
use dfs_proto::{
    extent::Extent,
    id::{BlockId, InodeId},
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
}
