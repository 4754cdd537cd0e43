//! The parts of the keys in the index of changes.

use dfs_proto::id::InodeId;

/// The key of a link, which leads from an inode to one of its directory entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LinkId {
    /// The inode.
    pub inode: InodeId,
    /// The entry's directory.
    pub parent: InodeId,
    /// The entry's position in listings.
    pub cookie: u64,
    /// As in the key of the entry's old version; `None` for a present entry.
    pub until: Option<u32>,
}

/// The key of an ending, which leads from snapshot numbers to a row that has changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EndingId<'a> {
    /// The row's encoded key.
    pub of: &'a [u8],
    /// The first snapshot with the ended state.
    pub since: u32,
    /// The first snapshot after it.
    pub until: u32,
}

/// Separates the endings by their readers. The numbers are on-disk format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    /// Inodes and listing rows, for comparisons. Only expiry deletes these endings, because a file
    /// has changed even if it is evicted, forgotten or excluded.
    Compared = 0,
    /// Extents, for the choice of files to evict.
    Extent = 1,
    /// All other rows.
    Other = 2,
}

impl Class {
    /// The class of the row with this key.
    pub fn of(key: &[u8]) -> Class {
        match key.first() {
            Some(b'I' | b'N') => Class::Compared,
            Some(b'E') => Class::Extent,
            _ => Class::Other,
        }
    }
}
