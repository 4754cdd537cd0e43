//! Removes trees, and makes the moves that one rename cannot: into a directory that exists, and across the
//! border of a quota.
//!
//! An entry leaves its old place only after it has arrived. A failure therefore leaves each one in either place.

use super::{
    cluster::Remote,
    filesystem::FileSystem,
    publish::{copy_content, inherit},
    tree::{Directory, Inode, Update, unless},
};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind},
    change::Make,
    id::InodeId,
    name::Name,
    service::User,
};
use nix::errno::Errno;
use std::{
    collections::BTreeMap,
    ffi::OsStr,
    io::{Error, ErrorKind, Result},
    ops::ControlFlow,
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::Arc,
};

impl FileSystem {
    /// Like [`FileSystem::rename`], but a directory merges with one that exists, and entries can enter another quota.
    /// They retain their attributes and their links to each other. Such a move takes several steps.
    pub fn move_to(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let (from, to) = (from.as_ref(), to.as_ref());
        let mut moving = Move {
            dfs: self,
            emptied: Vec::new(),
            copies: BTreeMap::new(),
        };
        if self.attr(from, false)?.kind == FileKind::Directory
            && let Some(old) = unless(ErrorKind::NotFound, self.canonicalize(from))?
        {
            let new = match (
                unless(ErrorKind::NotFound, self.canonicalize(to))?,
                to.parent(),
            ) {
                (Some(new), _) if new == old => return Ok(()),
                (None, Some(parent)) => self.canonicalize(parent)?,
                (new, _) => new.unwrap_or_default(),
            };
            if new.starts_with(old) {
                return Err(into_itself());
            }
        }
        moving.entry(from, to)
    }
}

fn into_itself() -> Error {
    Error::new(
        ErrorKind::InvalidInput,
        "a directory cannot move into itself",
    )
}

/// One call of [`FileSystem::move_to`].
struct Move<'a> {
    dfs: &'a FileSystem,
    /// The directories whose entries are moving. A new entry there could replace one that has yet to move.
    emptied: Vec<InodeId>,
    /// The copy of each file that had several names.
    copies: BTreeMap<InodeId, Remote>,
}

impl Move<'_> {
    fn entry(&mut self, from: &Path, to: &Path) -> Result<()> {
        let dfs = self.dfs;
        let attr = dfs.attr(from, false)?;
        if attr.kind == FileKind::Directory
            && let Some(target) = unless(ErrorKind::NotFound, dfs.attr(to, true))?
            && target.kind == FileKind::Directory
        {
            if target.inode == attr.inode || self.emptied.contains(&target.inode) {
                return Err(into_itself());
            }
            self.entries(from, &attr, to)?;
            return dfs.remove_dir(from);
        }
        let is_copied = self.copies.contains_key(&attr.inode);
        if !is_copied && unless(ErrorKind::CrossesDevices, dfs.rename(from, to))?.is_some() {
            // A rename onto another name of the same file leaves both.
            let stays = attr.links > 1
                && attr.kind != FileKind::Directory
                && dfs.canonical_entry(from)? != dfs.canonical_entry(to)?
                && unless(ErrorKind::NotFound, dfs.attr(from, false))?
                    .is_some_and(|left| left.inode == attr.inode);
            return if stays { dfs.remove_file(from) } else { Ok(()) };
        }
        let ((parent, name), (new_parent, new_name)) = (dfs.entry(from)?, dfs.entry(to)?);
        parent.check_change(&name)?;
        match attr.kind {
            FileKind::Directory => {
                new_parent.make(&new_name, &Make::Directory, 0o700)?;
                let moved = self.entries(from, &attr, to);
                let new = new_parent.other(new_parent.lookup(&new_name)?.inode, None);
                moved.and(carry(&new, &attr))?;
            }
            _ => self.copy(&attr, (&parent, &name), (&new_parent, &new_name))?,
        }
        parent.remove_by(&name, attr.kind, &dfs.0.remover())
    }

    fn entries(&mut self, from: &Path, attr: &Attr, to: &Path) -> Result<()> {
        self.emptied.push(attr.inode);
        for (name, _) in self.dfs.0.root.other(attr.inode, None).list()? {
            let name = OsStr::from_bytes(name.as_bytes());
            self.entry(&from.join(name), &to.join(name))?;
        }
        self.emptied.pop();
        Ok(())
    }

    fn copy(
        &mut self,
        attr: &Attr,
        (parent, name): (&Remote, &Name),
        (to, new_name): (&Remote, &Name),
    ) -> Result<()> {
        if let Some(copy) = self.copies.get(&attr.inode) {
            unless(
                ErrorKind::NotFound,
                to.remove_by(new_name, FileKind::File, &self.dfs.0.remover()),
            )?;
            return to.link(copy, new_name);
        }
        if attr.kind != FileKind::File {
            return Err(Errno::EXDEV.into());
        }
        let (at, source) = (&parent.session, parent.open_to_read(name)?);
        to.require(User::WRITE | User::SEARCH, &to.attr()?)?;
        let (_, file) = to.wait(at.dfs.create_unnamed(to.inode, 0o600, at.caller))?;
        let copy = to.other(file.inode(), Some(&file));
        copy_content(at, &source.file, &file, || Ok(()))?;
        at.wait(file.fsync())?;
        carry(&copy, &source.attr)?;
        to.link_over(&copy, new_name)?;
        self.copies
            .insert(source.attr.inode, to.other(copy.inode, None));
        Ok(())
    }
}

/// Gives a copy all attributes of the moved inode. The special bits of the mode need the same owner and group.
fn carry(new: &Remote, old: &Attr) -> Result<()> {
    if old.kind == FileKind::Directory {
        let name = AclKind::Default.name();
        new.set_xattr(name, new.other(old.inode, None).xattr(name)?.as_ref())?;
    }
    inherit(new, old)?;
    let stat = new.stat()?;
    let update = Update {
        mode: ((stat.uid, stat.gid) == (old.uid, old.gid)).then_some(old.mode),
        times: Some([old.atime, old.mtime]),
        ..Update::default()
    };
    new.update(&update).map(drop)
}

/// A directory that is being emptied.
struct Level {
    directory: Arc<dyn Directory>,
    /// The remaining entries, the next one last.
    entries: Vec<(Name, FileKind)>,
    has_failed: bool,
}

impl Level {
    fn of(parent: &dyn Directory, name: &Name) -> Result<Level> {
        let directory = parent.enter(name)?;
        let entries = Vec::from_iter(directory.list()?.into_iter().rev());
        Ok(Level {
            directory,
            entries,
            has_failed: false,
        })
    }
}

/// Removes an entry, and `depth` levels below it, with `remove`. An entry that vanishes meanwhile counts as removed.
///
/// `report` gets the outcome for each entry, with the names that lead there from the first one. The directories
/// above a failure stay, without a report.
pub fn remove_tree(
    (parent, name, kind): (Arc<dyn Directory>, Name, FileKind),
    depth: usize,
    mut remove: impl FnMut(&dyn Directory, &Name, FileKind) -> Result<()>,
    mut report: impl FnMut(&[Name], Result<()>) -> ControlFlow<()>,
) {
    let mut levels = vec![Level {
        directory: parent,
        entries: vec![(name, kind)],
        has_failed: false,
    }];
    let mut names = Vec::new();
    while let Some(level) = levels.last_mut() {
        let outcome = if let Some((name, kind)) = level.entries.pop() {
            let parent = &*level.directory;
            let below = (kind == FileKind::Directory && names.len() < depth)
                .then(|| Level::of(parent, &name));
            names.push(name.clone());
            match below {
                None => remove(parent, &name, kind),
                Some(Ok(below)) => {
                    levels.push(below);
                    continue;
                }
                // An unreadable directory may be empty.
                Some(Err(error)) if error.kind() == ErrorKind::PermissionDenied => {
                    remove(parent, &name, kind).or(Err(error))
                }
                Some(Err(error)) => Err(error),
            }
        } else {
            let has_failed = levels.pop().is_some_and(|level| level.has_failed);
            let (Some(above), Some(name)) = (levels.last_mut(), names.last()) else {
                return;
            };
            if has_failed {
                above.has_failed = true;
                names.pop();
                continue;
            }
            remove(&*above.directory, name, FileKind::Directory)
        };
        let is_gone = |error: &Error| error.kind() == ErrorKind::NotFound;
        let outcome = outcome.or_else(|error| is_gone(&error).then_some(()).ok_or(error));
        levels.last_mut().expect("the entry's directory").has_failed |= outcome.is_err();
        if report(&names[1..], outcome).is_break() {
            return;
        }
        names.pop();
    }
}
