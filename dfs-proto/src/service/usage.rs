//! The messages of `dfs du`. The master sends partial sums, and the caller adds them up.

use crate::{attr::FileKind, id::InodeId, name::Name};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;

/// A request for the next part of a walk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UsageRequest {
    /// A random number that names the walk. No part is repeated, so a failed call needs a new token.
    pub token: u64,
    /// The top of the tree.
    pub directory: InodeId,
    /// Whether a group is a user id. Otherwise it is the inode of the top or of one of its subdirectories.
    pub by_owner: bool,
}

/// The sums of some inodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// The stored bytes of one copy, without holes. A quota counts the same.
    pub bytes: u64,
    /// The lengths, with holes.
    pub apparent_bytes: u64,
    /// The inodes other than directories.
    pub files: u64,
    /// The directories.
    pub directories: u64,
}

impl Usage {
    /// The usage of one inode.
    pub fn of(kind: FileKind, stored: u64, size: u64) -> Usage {
        let is_directory = kind == FileKind::Directory;
        Usage {
            bytes: stored,
            apparent_bytes: if is_directory { 0 } else { size },
            files: (!is_directory).into(),
            directories: is_directory.into(),
        }
    }
}

impl AddAssign for Usage {
    fn add_assign(&mut self, more: Usage) {
        self.bytes = self.bytes.saturating_add(more.bytes);
        self.apparent_bytes = self.apparent_bytes.saturating_add(more.apparent_bytes);
        self.files = self.files.saturating_add(more.files);
        self.directories = self.directories.saturating_add(more.directories);
    }
}

/// The findings since the previous part.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UsagePart {
    /// Whether the walk has just begun, which voids all earlier parts.
    pub is_first: bool,
    /// Whether the walk has ended.
    pub is_last: bool,
    /// The names of groups that are subdirectories.
    pub names: Vec<(u64, Name)>,
    /// Additions to groups.
    pub sums: Vec<(u64, Usage)>,
    /// Files with several names, each with a group. `sums` omits them, and they can recur.
    pub linked: Vec<(InodeId, u64, Usage)>,
    /// The directories that the caller may not read, as paths from the top. A long path ends in `/...`.
    pub unreadable: Vec<Bytes>,
    /// Whether a mount has failed to send its last changes.
    pub lacks_changes: bool,
}
