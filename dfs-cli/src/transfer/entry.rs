//! The entries and directories on a walk through a tree.

use dfs_client::tree::{Directory, Inode, Stat, draft_name, unless};
use dfs_proto::{attr::FileKind, name::Name};
use std::{
    io::{ErrorKind, Result},
    sync::Arc,
};

/// The deepest tree that is walked, as deep as a path of PATH_MAX bytes can lead.
const DEPTH_MAX: usize = 2048;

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
