//! The attributes of a file, and the entries of a directory.

use dfs_proto::attr::{Attr, FileKind};
use std::{
    ffi::OsString,
    fs::Permissions,
    os::unix::fs::PermissionsExt,
    time::{Duration, SystemTime},
};

/// The attributes of a file, as [`std::fs::Metadata`] has them.
#[derive(Clone, Debug)]
pub struct Metadata(pub(super) Attr);

impl Metadata {
    /// The size of a regular file, in bytes.
    #[expect(clippy::len_without_is_empty, reason = "the name of std")]
    pub fn len(&self) -> u64 {
        self.0.size
    }

    /// Whether this is a directory.
    pub fn is_dir(&self) -> bool {
        self.0.kind == FileKind::Directory
    }

    /// Whether this is a regular file.
    pub fn is_file(&self) -> bool {
        self.0.kind == FileKind::File
    }

    /// Whether this is a symbolic link.
    pub fn is_symlink(&self) -> bool {
        self.0.kind == FileKind::Symlink
    }

    /// The time of the last change of the content.
    pub fn modified(&self) -> SystemTime {
        let (time, epoch) = (self.0.mtime, SystemTime::UNIX_EPOCH);
        let seconds = Duration::from_secs(time.seconds.unsigned_abs());
        let whole = match time.seconds {
            0.. => epoch.checked_add(seconds),
            _ => epoch.checked_sub(seconds),
        };
        let exact =
            whole.and_then(|whole| whole.checked_add(Duration::from_nanos(time.nanos.into())));
        exact.unwrap_or(epoch)
    }

    /// The permission bits, such as `0o644`.
    pub fn mode(&self) -> u32 {
        self.0.mode.into()
    }

    /// The permission bits, for [`FileSystem::set_permissions`](super::FileSystem::set_permissions).
    pub fn permissions(&self) -> Permissions {
        Permissions::from_mode(self.mode())
    }

    /// Whether a program has emptied the file since `before`, or has changed it without making it longer.
    #[doc(hidden)]
    pub fn is_rewritten_since(&self, Metadata(before): &Metadata) -> bool {
        let now = &self.0;
        now.truncations != before.truncations
            || (now.mtime != before.mtime && now.size <= before.size)
    }

    /// The owner.
    pub fn uid(&self) -> u32 {
        self.0.uid
    }

    /// The group.
    pub fn gid(&self) -> u32 {
        self.0.gid
    }

    /// The number of the inode, which no later file gets.
    pub fn ino(&self) -> u64 {
        self.0.inode.0
    }
}

/// An entry of a directory.
#[derive(Clone, Debug)]
pub struct DirEntry {
    /// The name, without the directory's path.
    pub name: OsString,
    /// The attributes. A symbolic link has its own.
    pub metadata: Metadata,
}
