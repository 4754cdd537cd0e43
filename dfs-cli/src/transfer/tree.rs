//! The interface that local directories and those of a cluster share.
//!
//! Every call blocks, obeys the caller's permissions, and follows no symbolic link.

use bytes::Bytes;
use dfs_proto::{attr::FileKind, name::Name, time::Timestamp};
use std::{
    io::{ErrorKind, Result},
    ops::Range,
    sync::Arc,
};

/// The deepest tree that is walked, as deep as a path of PATH_MAX bytes can lead.
const DEPTH_MAX: usize = 2048;

/// Begins the temporary name of a [`Draft`]. Sixteen hexadecimal digits follow.
const DRAFT_PREFIX: &str = ".dfs-draft-";

/// The attributes that a copy needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stat {
    pub(super) inode: u64,
    pub(super) kind: FileKind,
    pub(super) mode: u16,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) size: u64,
    /// The bytes outside holes.
    pub(super) stored: u64,
    /// The last access and the last modification.
    pub(super) times: [Timestamp; 2],
}

/// The attributes to set.
#[derive(Debug, Default)]
pub(super) struct Update {
    pub(super) size: Option<u64>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    /// The access-control list. An empty one removes the inherited list.
    pub(super) acl: Option<Bytes>,
    pub(super) mode: Option<u16>,
    pub(super) times: Option<[Timestamp; 2]>,
}

/// An open directory. It stays the same directory if its path changes.
pub(super) trait Directory: Send + Sync {
    fn stat(&self) -> Result<Stat>;
    /// The caller must own the directory.
    fn update(&self, update: &Update) -> Result<()>;
    fn list(&self) -> Result<Vec<(Name, FileKind)>>;
    fn find(&self, name: &Name) -> Result<Stat>;
    /// An entry's access-control list, or no bytes.
    fn acl(&self, name: &Name) -> Result<Bytes>;
    /// Fails unless the caller may write the file with this name.
    fn check_writable(&self, name: &Name) -> Result<()>;
    fn enter(&self, name: &Name) -> Result<Arc<dyn Directory>>;
    fn open(&self, name: &Name) -> Result<Box<dyn Source>>;
    fn read_link(&self, name: &Name) -> Result<Bytes>;
    fn make_directory(&self, name: &Name, mode: u16) -> Result<()>;
    fn make_link(&self, name: &Name, target: &Bytes, times: [Timestamp; 2]) -> Result<()>;
    /// Creates a file with `mode`, less the umask. Only one that `is_brief` should get a temporary name.
    fn draft(&self, mode: u16, is_brief: bool) -> Result<Box<dyn Draft + '_>>;
    fn rename(&self, from: &Name, to: &Name) -> Result<()>;
    fn remove(&self, name: &Name, kind: FileKind) -> Result<()>;
}

/// A file or stream that is read from its start to its end.
pub(super) trait Source: Send {
    /// The attributes at the open.
    fn stat(&self) -> Stat;
    /// The present size.
    fn size(&self) -> Result<u64>;
    /// The next bytes from `offset` on that are no hole.
    fn data_from(&mut self, offset: u64) -> Result<Option<Range<u64>>>;
    /// Returns fewer than `len` bytes only at the end.
    fn read(&mut self, offset: u64, len: u32) -> Result<Bytes>;
}

/// A new file that is deleted when it is dropped, unless it was published.
pub(super) trait Draft {
    fn stat(&self) -> Result<Stat>;
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()>;
    /// Sets the attributes, and stores the content so safely that the file may get its name.
    fn complete(&self, update: &Update, replaces: bool) -> Result<()>;
    /// Gives the file its name, in place of any other file.
    fn publish(&mut self, name: &Name) -> Result<()>;
}

/// A number that no other command chooses.
#[expect(clippy::disallowed_methods, reason = "no run needs to be reproduced")]
pub(super) fn unique() -> u64 {
    rand::random()
}

/// A new temporary name.
pub(super) fn draft_name() -> Name {
    Name::new(format!("{DRAFT_PREFIX}{:016x}", unique()).as_bytes()).expect("a short name")
}

pub(super) fn is_draft(name: &Name) -> bool {
    let digits = name.as_bytes().strip_prefix(DRAFT_PREFIX.as_bytes());
    digits.is_some_and(|digits| digits.len() == 16 && digits.iter().all(u8::is_ascii_hexdigit))
}

/// Fails for a kind that has no content to read or replace.
pub(super) fn check_regular(kind: FileKind) -> Result<()> {
    match kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(ErrorKind::IsADirectory.into()),
        FileKind::Symlink => Err(std::io::Error::other("it has become a symbolic link")),
        _ => Err(std::io::Error::other("it is a pipe, socket or device")),
    }
}

/// The mode for a file that loses its group. The new group gets only the rights that all users had.
pub(super) fn for_other_group(mode: u16) -> u16 {
    mode & (0o707 | (mode & 0o7) << 3)
}

/// Turns one kind of error into `None`.
pub(super) fn unless<T>(kind: ErrorKind, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

/// A directory on a walk.
#[derive(Clone)]
pub(super) struct Folder {
    pub(super) directory: Arc<dyn Directory>,
    /// The path, for messages.
    pub(super) shown: String,
    depth: usize,
}

impl Folder {
    pub(super) fn entry(&self, name: &Name) -> Entry {
        Entry {
            parent: self.directory.clone(),
            name: Some(name.clone()),
            shown: format!("{}/{name}", self.shown.trim_end_matches('/')),
            depth: self.depth + 1,
        }
    }
}

/// A name in a directory, which need not exist.
#[derive(Clone)]
pub(super) struct Entry {
    pub(super) parent: Arc<dyn Directory>,
    /// `None` means the directory itself, as `.` does.
    pub(super) name: Option<Name>,
    /// The path, for messages.
    pub(super) shown: String,
    /// The number of directories between the operand and the entry.
    pub(super) depth: usize,
}

impl Entry {
    pub(super) fn name(&self) -> Result<&Name> {
        self.name.as_ref().ok_or(ErrorKind::IsADirectory.into())
    }

    pub(super) fn stat(&self) -> Result<Stat> {
        match &self.name {
            Some(name) => self.parent.find(name),
            None => self.parent.stat(),
        }
    }

    pub(super) fn enter(&self) -> Result<Folder> {
        if self.depth > DEPTH_MAX {
            let why = format!("the tree is deeper than {DEPTH_MAX} directories");
            return Err(std::io::Error::other(why));
        }
        Ok(Folder {
            directory: match &self.name {
                Some(name) => self.parent.enter(name)?,
                None => self.parent.clone(),
            },
            shown: self.shown.clone(),
            depth: self.depth,
        })
    }
}
