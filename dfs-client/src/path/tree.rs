//! The interface that local directories and those of a cluster share, with the attributes and entries that it
//! returns.
//!
//! Every call blocks, obeys the caller's permissions, and follows no symbolic link.

use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::Make,
    name::{DRAFT_PREFIX, Name},
    time::Timestamp,
};
use dfs_trust::Secret;
use std::{
    any::Any,
    ffi::OsString,
    fs::Permissions,
    io::{ErrorKind, Result},
    ops::Range,
    os::unix::fs::PermissionsExt,
    sync::Arc,
    time::{Duration, SystemTime},
};

/// The attributes that a copy needs.
#[derive(Clone, Copy, Debug)]
pub struct Stat {
    /// Identifies the file system of the inode.
    pub device: u64,
    pub inode: u64,
    pub links: u64,
    /// The number of a device file.
    pub rdev: u32,
    pub kind: FileKind,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    /// The bytes outside holes.
    pub stored: u64,
    /// The last access and the last modification.
    pub times: [Timestamp; 2],
}

/// The attributes to set.
#[derive(Debug, Default)]
pub struct Update {
    pub size: Option<u64>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u16>,
    pub times: Option<[Timestamp; 2]>,
}

/// An open file of any kind. It stays the same file if its path changes.
pub trait Inode: Any + Send + Sync {
    fn stat(&self) -> Result<Stat>;
    /// Returns the new attributes.
    fn update(&self, update: &Update) -> Result<Stat>;
    /// The names of the extended attributes that the caller may see.
    fn xattr_names(&self) -> Result<Vec<Bytes>>;
    fn xattr(&self, name: &[u8]) -> Result<Option<Bytes>>;
    /// `None` removes an ACL, if there is one.
    fn set_xattr(&self, name: &[u8], value: Option<&Bytes>) -> Result<()>;
}

/// An open directory.
pub trait Directory: Inode {
    fn list(&self) -> Result<Vec<(Name, FileKind)>>;
    fn find(&self, name: &Name) -> Result<Stat>;
    /// An entry of any kind, without access to its content.
    fn inode(&self, name: &Name) -> Result<Box<dyn Inode>>;
    /// Fails unless the caller may write the file with this name.
    fn check_writable(&self, name: &Name) -> Result<()>;
    fn enter(&self, name: &Name) -> Result<Arc<dyn Directory>>;
    fn open(&self, name: &Name) -> Result<Box<dyn Source>>;
    fn read_link(&self, name: &Name) -> Result<Bytes>;
    /// Creates an entry other than a regular file, with `mode` less the umask.
    fn make(&self, name: &Name, what: &Make, mode: u16) -> Result<()>;
    /// Gives an inode of this file system another name.
    fn link(&self, inode: &dyn Inode, name: &Name) -> Result<()>;
    /// Makes the changes of a directory in a mount durable. A session syncs once, at its end.
    fn sync(&self) -> Result<()>;
    /// Creates a file with `mode`, less the umask. Only one that `is_brief` should get a temporary name.
    fn draft(&self, mode: u16, is_brief: bool) -> Result<Box<dyn Draft + '_>>;
    fn rename(&self, from: &Name, to: &Name) -> Result<()>;
    fn remove(&self, name: &Name, kind: FileKind) -> Result<()>;
}

/// A file or stream that is read from its start to its end.
pub trait Source: Send {
    /// The attributes at the open.
    fn stat(&self) -> Stat;
    fn inode(&self) -> &dyn Inode;
    /// The present size.
    fn size(&self) -> Result<u64>;
    /// The next bytes from `offset` on that are no hole.
    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>>;
    /// Returns fewer than `len` bytes only at the end.
    fn read(&mut self, offset: u64, len: u32) -> Result<Bytes>;
}

/// A new file that is deleted when it is dropped, unless it was published.
pub trait Draft {
    fn inode(&self) -> &dyn Inode;
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()>;
    /// Lets `settle` set the attributes, and stores the content so safely that the file may get its name.
    fn complete(&self, settle: &dyn Fn() -> Result<()>, replaces: bool) -> Result<()>;
    /// Gives the file its name, in place of any other file.
    fn publish(&mut self, name: &Name) -> Result<()>;
}

/// A number that no other process chooses, not even a forked one.
pub(super) fn unique() -> u64 {
    u64::from_le_bytes(*Secret::random().expose())
}

/// A new temporary name.
pub fn draft_name() -> Name {
    Name::new(format!("{DRAFT_PREFIX}{:016x}", unique()).as_bytes()).expect("a short name")
}

/// Fails for a kind that has no content to read or replace.
pub fn check_regular(kind: FileKind) -> Result<()> {
    match kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(ErrorKind::IsADirectory.into()),
        FileKind::Symlink => Err(std::io::Error::other("it has become a symbolic link")),
        _ => Err(std::io::Error::other("it is a pipe, socket or device")),
    }
}

/// Turns one kind of error into `None`.
pub fn unless<T>(kind: ErrorKind, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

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
