//! Key prefixes for range scans over the tables, and the parts of the keys in the index of changes.

use super::KeyBytes;
use dfs_proto::id::{BlockId, InodeId, SessionId};

/// All inodes.
pub fn inodes() -> KeyBytes {
    KeyBytes::of(b'I')
}
/// The inline bytes of all files.
pub fn inlines() -> KeyBytes {
    KeyBytes::of(b'F')
}
/// All directory entries, by name.
pub fn dirents() -> KeyBytes {
    KeyBytes::of(b'D')
}
/// The entries of one directory, by name.
pub fn entries(parent: InodeId) -> KeyBytes {
    KeyBytes::of(b'D').u64(parent.0)
}
/// The directory entries of all directories, by cookie.
pub fn listings() -> KeyBytes {
    KeyBytes::of(b'N')
}
/// The entries of one directory, by cookie.
pub fn listing(parent: InodeId) -> KeyBytes {
    KeyBytes::of(b'N').u64(parent.0)
}
/// The inline bytes of one file.
pub fn inline(inode: InodeId) -> KeyBytes {
    KeyBytes::of(b'F').u64(inode.0)
}
/// All extended attributes.
pub fn every_xattr() -> KeyBytes {
    KeyBytes::of(b'X')
}
/// The extended attributes of one inode.
pub fn xattrs(inode: InodeId) -> KeyBytes {
    KeyBytes::of(b'X').u64(inode.0)
}
/// The extents of all files.
pub fn every_extent() -> KeyBytes {
    KeyBytes::of(b'E')
}
/// The extents of one file in all generations.
pub fn generations(inode: InodeId) -> KeyBytes {
    KeyBytes::of(b'E').u64(inode.0)
}
/// The extents of one generation of a file.
pub fn extents(inode: InodeId, generation: u32) -> KeyBytes {
    KeyBytes::of(b'E').u64(inode.0).u32(generation)
}
/// All blocks.
pub fn blocks() -> KeyBytes {
    KeyBytes::of(b'B')
}
/// The uses of all blocks.
pub fn every_use() -> KeyBytes {
    KeyBytes::of(b'U')
}
/// The uses of one block.
pub fn uses(block: BlockId) -> KeyBytes {
    KeyBytes::of(b'U').u64(block.0)
}
/// All blocks that are not settled.
pub fn unsettled() -> KeyBytes {
    KeyBytes::of(b'W')
}
/// The blocks of one session that are not settled.
pub fn written_by(session: SessionId) -> KeyBytes {
    KeyBytes::of(b'W').u64(session.0)
}
/// All unreferenced blocks.
pub fn unused() -> KeyBytes {
    KeyBytes::of(b'G')
}
/// All blocks that are retained for a backup.
pub fn retained() -> KeyBytes {
    KeyBytes::of(b'r')
}
/// All blocks that may contain dead bytes.
pub fn fragmented() -> KeyBytes {
    KeyBytes::of(b'Y')
}
/// The marked stretches of all files.
pub fn scattered() -> KeyBytes {
    KeyBytes::of(b'g')
}
/// The marked stretches of one file.
pub fn scattered_of(inode: InodeId) -> KeyBytes {
    scattered().u64(inode.0)
}
/// The punched ranges of all blocks.
pub fn every_hole() -> KeyBytes {
    KeyBytes::of(b'H')
}
/// All sessions.
pub fn sessions() -> KeyBytes {
    KeyBytes::of(b'S')
}
/// The open inodes of all sessions.
pub fn every_open() -> KeyBytes {
    KeyBytes::of(b'O')
}
/// The open inodes of one session.
pub fn opens(session: SessionId) -> KeyBytes {
    KeyBytes::of(b'O').u64(session.0)
}
/// The locks of all inodes.
pub fn every_lock() -> KeyBytes {
    KeyBytes::of(b'L')
}
/// The locks of one inode.
pub fn locks(inode: InodeId) -> KeyBytes {
    KeyBytes::of(b'L').u64(inode.0)
}
/// One session's locks on one inode.
pub fn locks_of(inode: InodeId, session: SessionId) -> KeyBytes {
    KeyBytes::of(b'L').u64(inode.0).u64(session.0)
}
/// The lock counts of all sessions.
pub fn every_locked() -> KeyBytes {
    KeyBytes::of(b'K')
}
/// One session's lock counts, by inode.
pub fn locked_by(session: SessionId) -> KeyBytes {
    KeyBytes::of(b'K').u64(session.0)
}
/// The reply cache of one session.
pub fn replies(session: SessionId) -> KeyBytes {
    KeyBytes::of(b'R').u64(session.0)
}
/// All identities.
pub fn identities() -> KeyBytes {
    KeyBytes::of(b'V')
}
/// The audit log.
pub fn audit_log() -> KeyBytes {
    KeyBytes::of(b'A')
}
/// All minions.
pub fn minions() -> KeyBytes {
    KeyBytes::of(b'M')
}
/// Inodes with extents to be removed.
pub fn trims() -> KeyBytes {
    KeyBytes::of(b'T')
}
/// The quotas of all directories.
pub fn quotas() -> KeyBytes {
    KeyBytes::of(b'Q')
}
/// The quota rules of all directories.
pub fn quota_rules() -> KeyBytes {
    KeyBytes::of(b'q')
}
/// All volumes.
pub fn volumes() -> KeyBytes {
    KeyBytes::of(b'u')
}
/// All inodes that await quota or policy propagation.
pub fn uncounted() -> KeyBytes {
    KeyBytes::of(b'Z')
}
/// The policies of all directories.
pub fn policies() -> KeyBytes {
    KeyBytes::of(b'P')
}
/// All blocks that may have more replicas than required.
pub fn ample() -> KeyBytes {
    KeyBytes::of(b'J')
}
/// The old versions of all rows.
pub fn versions() -> KeyBytes {
    KeyBytes::of(b'v')
}

/// The lost locks of all sessions.
pub fn lost_locks() -> KeyBytes {
    KeyBytes::of(b'k')
}

/// The outboxes of all sessions.
pub fn outboxes() -> KeyBytes {
    KeyBytes::of(b'o')
}

/// The redo blocks of all sessions.
pub fn redo_blocks() -> KeyBytes {
    KeyBytes::of(b'd')
}

/// All stripes.
pub fn stripes() -> KeyBytes {
    KeyBytes::of(b'z')
}

/// All spare stripes.
pub fn spares() -> KeyBytes {
    KeyBytes::of(b'y')
}

/// The links of all inodes.
pub fn every_link() -> KeyBytes {
    KeyBytes::of(b'b')
}

/// The present and former links of one inode.
pub fn links(inode: InodeId) -> KeyBytes {
    every_link().u64(inode.0)
}

/// All endings.
pub fn endings() -> KeyBytes {
    KeyBytes::of(b'x')
}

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
