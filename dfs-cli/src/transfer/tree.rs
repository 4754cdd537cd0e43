//! The interface that local directories and those of a cluster share.
//!
//! Every call blocks, obeys the caller's permissions, and follows no symbolic link.

use bytes::Bytes;
use dfs_proto::{
    attr::FileKind,
    change::Make,
    name::{DRAFT_PREFIX, Name},
    time::Timestamp,
};
use std::{
    any::Any,
    io::{ErrorKind, Result},
    ops::Range,
    sync::Arc,
};

/// The deepest tree that is walked, as deep as a path of PATH_MAX bytes can lead.
const DEPTH_MAX: usize = 2048;

/// The attributes that a copy needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stat {
    /// Identifies the file system of the inode.
    pub(super) device: u64,
    pub(super) inode: u64,
    pub(super) links: u64,
    /// The number of a device file.
    pub(super) rdev: u32,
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
    pub(super) mode: Option<u16>,
    pub(super) times: Option<[Timestamp; 2]>,
}

/// An open file of any kind. It stays the same file if its path changes.
pub(super) trait Inode: Any + Send + Sync {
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
pub(super) trait Directory: Inode {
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
pub(super) trait Source: Send {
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
pub(super) trait Draft {
    fn inode(&self) -> &dyn Inode;
    fn write(&self, offset: u64, bytes: &[u8]) -> Result<()>;
    /// Lets `settle` set the attributes, and stores the content so safely that the file may get its name.
    fn complete(&self, settle: &dyn Fn() -> Result<()>, replaces: bool) -> Result<()>;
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

/// Fails for a kind that has no content to read or replace.
pub(super) fn check_regular(kind: FileKind) -> Result<()> {
    match kind {
        FileKind::File => Ok(()),
        FileKind::Directory => Err(ErrorKind::IsADirectory.into()),
        FileKind::Symlink => Err(std::io::Error::other("it has become a symbolic link")),
        _ => Err(std::io::Error::other("it is a pipe, socket or device")),
    }
}

/// Turns one kind of error into `None`.
pub(super) fn unless<T>(kind: ErrorKind, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.kind() == kind => Ok(None),
        result => result.map(Some),
    }
}

/// The way to an entry from its operand's directory. It holds none of the directories in between open.
#[derive(Clone)]
pub(super) struct Trail {
    top: Arc<dyn Directory>,
    names: Vec<Name>,
}

impl Trail {
    /// Finds the entry again.
    pub(super) fn follow(&self) -> Result<Box<dyn Inode>> {
        let (last, above) = self.names.split_last().ok_or(ErrorKind::IsADirectory)?;
        let parent = above
            .iter()
            .try_fold(self.top.clone(), |at, name| at.enter(name))?;
        parent.inode(last)
    }
}

/// A directory on a walk.
#[derive(Clone)]
pub(super) struct Folder {
    pub(super) directory: Arc<dyn Directory>,
    /// The path, for messages.
    pub(super) shown: String,
    trail: Trail,
    depth: usize,
}

impl Folder {
    pub(super) fn entry(&self, name: &Name) -> Entry {
        let mut trail = self.trail.clone();
        trail.names.push(name.clone());
        Entry {
            parent: self.directory.clone(),
            name: Some(name.clone()),
            shown: format!("{}/{name}", self.shown.trim_end_matches('/')),
            trail,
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
    pub(super) trail: Trail,
    /// The number of directories between the operand and the entry.
    pub(super) depth: usize,
}

impl Entry {
    /// The entry of an operand.
    pub(super) fn new(parent: Arc<dyn Directory>, name: Option<Name>, shown: String) -> Entry {
        let (top, names) = (parent.clone(), Vec::from_iter(name.clone()));
        let (trail, depth) = (Trail { top, names }, 0);
        Entry {
            parent,
            name,
            shown,
            trail,
            depth,
        }
    }

    /// Lets `make` create the entry, in place of any other than a directory.
    pub(super) fn place(&self, make: impl Fn(&Name) -> Result<()>) -> Result<()> {
        if unless(ErrorKind::AlreadyExists, make(self.name()?))?.is_some() {
            return self.parent.sync();
        }
        let draft = draft_name();
        let placed = make(&draft).and_then(|()| self.parent.rename(&draft, self.name()?));
        placed.inspect_err(|_| drop(self.parent.remove(&draft, FileKind::File)))
    }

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
            trail: self.trail.clone(),
            depth: self.depth,
        })
    }
}
