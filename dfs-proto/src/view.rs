//! Replies to metadata reads: file contents and layouts, directory listings, and free space.

use crate::{
    attr::{Attr, FileKind},
    block::BlockPlace,
    extent::Extent,
    id::InodeId,
    name::Name,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum number of extents in one reply. A reader of a fragmented file may need only one, and
/// other requests wait while the master collects more.
pub const EXTENTS_PER_ANSWER_MAX: usize = 512;

/// The maximum number of extents in a reply for a range about to be read. Up to this limit one
/// reply covers the whole range, because the file could change between two replies.
pub const EXTENTS_PER_READ_MAX: usize = 16_384;

/// The maximum number of extents in one commit.
pub const EXTENTS_PER_COMMIT_MAX: usize = 4096;

/// The maximum number of entries in one `readdir` reply.
pub const ENTRIES_PER_ANSWER_MAX: u32 = 4096;

/// A consistent snapshot of a file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct View {
    /// The attributes.
    pub attr: Attr,
    /// The inline bytes or the layout.
    pub content: Content,
}

/// The part of a directory that a permission check reads.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Permissions {
    /// The owner, the group and the mode.
    pub ownership: (u32, u32, u16),
    /// The access ACL, encoded as an extended attribute.
    pub acl: Option<Bytes>,
}

/// A file's inline bytes, or the location of its bytes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Content {
    /// The whole content; any remainder up to the file size is zeros. A file has either inline
    /// bytes or extents, never both.
    Inline(Bytes),
    /// The layout. A range without an extent is a hole and reads as zeros.
    Extents(Layout),
}

/// The extents and block locations of a file range.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// Extents in file order, without overlap.
    pub extents: Vec<Extent>,
    /// The referenced blocks, without duplicates.
    pub blocks: Vec<BlockPlace>,
    /// The file offset at which the layout starts.
    pub from: u64,
    /// The offset up to which the layout is complete, and at which the next request continues.
    /// `u64::MAX` if nothing follows.
    pub until: u64,
}

/// A resume position in a directory listing; 0 is the start. The mount adds `.` and `..`.
pub type Cookie = u64;

/// An entry of a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Entry {
    /// The position after this entry. Stays valid while entries are added and removed.
    pub cookie: Cookie,
    /// The entry's name.
    pub name: Name,
    /// The entry's inode.
    pub inode: InodeId,
    /// The inode's file type.
    pub kind: FileKind,
    /// The attributes, if requested.
    pub attr: Option<Attr>,
}

/// One page of a directory listing.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Listing {
    /// Entries in the order of their cookies.
    pub entries: Vec<Entry>,
    /// Whether this is the last page.
    pub complete: bool,
    /// The cookie that the next new entry will get. A reader stops there, so concurrent creations
    /// cannot prolong its listing.
    pub next: Cookie,
}

/// Space and inode counts for statfs(2). Bytes are logical: replication is already accounted for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Space {
    /// The total capacity for file data.
    pub bytes_total: u64,
    /// Bytes that can still be written (`f_bavail`).
    pub bytes_free: u64,
    /// The unused part of `bytes_total` (`f_bfree`). Less may fit if an outer quota or the cluster
    /// fills first.
    pub bytes_spare: u64,
    /// Inodes in use.
    pub inodes_used: u64,
    /// Inodes that can still be created.
    pub inodes_free: u64,
    /// The directory and limit of the quota that bounds `bytes_free`, if any.
    pub quota: Option<(InodeId, u64)>,
}

/// Quota limits for a directory's subtree; `None` is unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Limits {
    /// Stored bytes per copy, excluding holes.
    pub bytes: Option<u64>,
    /// Inodes, the directory itself included.
    pub inodes: Option<u64>,
}

impl Limits {
    /// The use of the tighter limit in percent, rounded down. A quota is full from 100 upwards.
    pub fn percent_used(self, bytes: u64, inodes: u64) -> u64 {
        let percent = |used: u64, limit: Option<u64>| match limit {
            None => 0,
            Some(0) => u128::from(used.max(1)) * 100,
            Some(limit) => u128::from(used) * 100 / u128::from(limit),
        };
        let most = percent(bytes, self.bytes).max(percent(inodes, self.inodes));
        most.try_into().unwrap_or(u64::MAX)
    }
}
