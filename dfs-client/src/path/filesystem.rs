//! [`FileSystem`], with the calls of `std::fs`.

use super::{
    cluster::{Remote, again_if_stale, permitted},
    connection::{Connection, Options},
    file::{File, Mode},
    snapshots,
    tree::{DirEntry, Directory, Inode, Metadata, Update, unless},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind, SetAttr, SetTime},
    change::{Make, RenameMode},
    id::InodeId,
    name::Name,
    service::User,
};
use nix::errno::Errno;
use std::{
    ffi::OsStr,
    fmt,
    fs::Permissions,
    io::{Error, ErrorKind, Read, Result, Write},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// A cluster's file system, by path and without a mount. All paths begin at its root.
///
/// Calls block, and obey the permissions of the user that has connected. Clones share one session, which ends when
/// the last clone and the last [`File`] are dropped.
#[derive(Clone)]
pub struct FileSystem(pub(super) Arc<Connection>);

impl fmt::Debug for FileSystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "FileSystem({})",
            self.0.root.session.dfs.settings().master.join(",")
        )
    }
}

impl FileSystem {
    /// Connects to the cluster that the `dfs` command would use.
    pub fn connect() -> Result<FileSystem> {
        FileSystem::connect_with(&Options::default())
    }

    /// Connects with these options. Fails if no master answers within ten seconds.
    pub fn connect_with(options: &Options) -> Result<FileSystem> {
        Ok(FileSystem(Arc::new(Connection::open(options)?)))
    }

    /// Ends the session for all clones, after it has sent the writes of open files for up to `deadline`.
    pub fn shutdown(&self, deadline: Duration) -> Result<()> {
        self.0.end(deadline)
    }

    /// The masters that this handle has found, as [`Options::master`] takes them.
    pub fn masters(&self) -> String {
        self.0.root.session.dfs.settings().master.join(",")
    }

    /// The snapshot that [`Options::at`] has selected. As that option, the result selects the same one at any later time.
    pub fn snapshot(&self) -> Option<&str> {
        self.0.root.session.past.get().map(|past| &*past.name)
    }

    /// The result of [`FileSystem::snapshot`] for a connection with this [`Options::at`].
    pub fn find_snapshot(&self, at: &str) -> Result<String> {
        snapshots::find(&self.0.root.session, at).map(|found| snapshots::exact_name(&found))
    }

    /// Opens a file for reading.
    pub fn open(&self, path: impl AsRef<Path>) -> Result<File> {
        self.open_with(path, Mode::Read)
    }

    /// Creates or empties a file, and opens it for writing.
    pub fn create(&self, path: impl AsRef<Path>) -> Result<File> {
        self.open_with(path, Mode::Create)
    }

    /// Opens a file in this mode.
    pub fn open_with(&self, path: impl AsRef<Path>, mode: Mode) -> Result<File> {
        let (parent, name) = self.place_of_file(path.as_ref(), mode)?;
        File::open(&self.0, parent, name, mode)
    }

    /// The directory and the name of the file that an open in this mode means.
    pub(super) fn place_of_file(&self, path: &Path, mode: Mode) -> Result<(Remote, Name)> {
        match self.resolve(path, mode != Mode::New)? {
            (parent, Some(name)) if !has_slash(path) => Ok((parent, name)),
            _ => Err(Errno::EISDIR.into()),
        }
    }

    /// Opens a file that another process has open, for a binding that continues to read it after a fork.
    #[doc(hidden)]
    pub fn reopen(&self, path: &Path, ino: u64) -> Result<File> {
        match self.snapshot() {
            Some(_) => self.open(path),
            None => File::reopen(&self.0, InodeId(ino)),
        }
    }

    /// Returns one version of a file's content: see [`FileSystem::read_with`].
    pub fn read(&self, path: impl AsRef<Path>) -> Result<Vec<u8>> {
        self.read_with(path, |file| {
            let mut content = Vec::new();
            content.try_reserve(usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX))?;
            file.read_to_end(&mut content)?;
            Ok(content)
        })
    }

    /// Opens a file and calls `read`. It starts again if another program has meanwhile rewritten the file,
    /// or if the file has been replaced and can no longer be read.
    pub fn read_with<T>(
        &self,
        path: impl AsRef<Path>,
        mut read: impl FnMut(&mut File) -> Result<T>,
    ) -> Result<T> {
        again_if_stale(|| {
            let mut file = self.open(&path)?;
            let (before, result) = (file.metadata()?, read(&mut file)?);
            let why = "another program keeps rewriting the file";
            let is_same = !file.metadata()?.is_rewritten_since(&before);
            is_same
                .then_some(result)
                .ok_or_else(|| Error::new(ErrorKind::StaleNetworkFileHandle, why))
        })
    }

    /// Creates or replaces a file in one step, durably: see [`Mode::Replace`].
    pub fn write(&self, path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> Result<()> {
        let mut file = self.open_with(path, Mode::Replace)?;
        file.write_all(content.as_ref())?;
        file.close()
    }

    /// Returns the attributes of a file or directory. It follows symbolic links.
    pub fn metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.attr(path.as_ref(), true).map(Metadata)
    }

    /// Like [`FileSystem::metadata`], but a symbolic link at the end of the path has its own attributes.
    pub fn symlink_metadata(&self, path: impl AsRef<Path>) -> Result<Metadata> {
        self.attr(path.as_ref(), false).map(Metadata)
    }

    /// Returns all entries of a directory, in no particular order.
    pub fn read_dir(&self, path: impl AsRef<Path>) -> Result<Vec<DirEntry>> {
        let attr = self.attr(path.as_ref(), true)?;
        if attr.kind != FileKind::Directory {
            return Err(Errno::ENOTDIR.into());
        }
        let (directory, mut entries) = (self.0.root.other(attr.inode, None), Vec::new());
        directory.require(User::SEARCH, &attr)?;
        for entry in directory.entries()? {
            let found = entry.attr.map_or_else(|| directory.lookup(&entry.name), Ok);
            entries.extend(unless(ErrorKind::NotFound, found)?.map(|attr| DirEntry {
                name: OsStr::from_bytes(entry.name.as_bytes()).to_owned(),
                metadata: Metadata(attr),
            }));
        }
        Ok(entries)
    }

    /// Creates a directory, whose parent must exist.
    pub fn create_dir(&self, path: impl AsRef<Path>) -> Result<()> {
        match self.resolve(path.as_ref(), false)? {
            (parent, Some(name))
                if unless(ErrorKind::NotFound, parent.lookup(&name))?.is_none() =>
            {
                parent.check_change(&name)?;
                let (at, what) = (&parent.session, Make::Directory);
                parent
                    .wait(
                        at.dfs
                            .make(parent.inode, &name, what, 0o777, at.present_caller()),
                    )
                    .map(drop)
            }
            _ => Err(Errno::EEXIST.into()),
        }
    }

    /// Creates a directory and its parents, as far as they are missing.
    pub fn create_dir_all(&self, path: impl AsRef<Path>) -> Result<()> {
        let mut missing = Vec::new();
        for directory in path.as_ref().ancestors() {
            match unless(ErrorKind::NotFound, self.metadata(directory))? {
                Some(found) if found.is_dir() => break,
                _ => missing.push(directory),
            }
        }
        for directory in missing.into_iter().rev() {
            again_if_stale(|| {
                if unless(ErrorKind::AlreadyExists, self.create_dir(directory))?.is_some() {
                    return Ok(());
                }
                // The name is absent if its maker has removed it again, or is a thread that still awaits its reply.
                unless(ErrorKind::NotFound, self.attr(directory, false))?.ok_or(Errno::ESTALE)?;
                let found = unless(ErrorKind::NotFound, self.metadata(directory))?;
                found
                    .filter(Metadata::is_dir)
                    .map(drop)
                    .ok_or(Errno::EEXIST.into())
            })?;
        }
        Ok(())
    }

    /// Gives a file or directory another path, in place of any file there.
    pub fn rename(&self, from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let ((parent, name), (new_parent, new_name)) =
            (self.entry(from.as_ref())?, self.entry(to.as_ref())?);
        let (at, attr) = (&parent.session, parent.lookup(&name)?);
        parent.check_change(&name)?;
        new_parent.check_change(&new_name)?;
        match attr.kind {
            // Its entry `..` changes.
            FileKind::Directory if parent.inode != new_parent.inode => {
                parent.require(User::WRITE, &attr)?
            }
            FileKind::Directory => {}
            _ if has_slash(from.as_ref()) || has_slash(to.as_ref()) => {
                return Err(Errno::ENOTDIR.into());
            }
            _ => {}
        }
        parent.wait(at.dfs.rename(
            parent.inode,
            &name,
            new_parent.inode,
            &new_name,
            RenameMode::Replace,
        ))
    }

    /// Removes a file or a symbolic link.
    pub fn remove_file(&self, path: impl AsRef<Path>) -> Result<()> {
        let (parent, name) = self.entry(path.as_ref())?;
        self.attr(path.as_ref(), false)?;
        parent.remove_by(&name, FileKind::File, &self.0.remover())
    }

    /// Removes an empty directory.
    pub fn remove_dir(&self, path: impl AsRef<Path>) -> Result<()> {
        let (parent, name) = self.entry(path.as_ref())?;
        parent.remove_by(&name, FileKind::Directory, &self.0.remover())
    }

    /// Returns the path from the root that has no symbolic link, `.` or `..`.
    pub fn canonicalize(&self, path: impl AsRef<Path>) -> Result<PathBuf> {
        self.attr(path.as_ref(), true)?;
        self.canonical(path.as_ref(), true)
    }

    /// Like [`FileSystem::canonicalize`], but the last name stays, and need not exist.
    pub(super) fn canonical_entry(&self, path: &Path) -> Result<PathBuf> {
        self.canonical(path, false)
    }

    fn canonical(&self, path: &Path, follow: bool) -> Result<PathBuf> {
        let (above, _, last) = self
            .0
            .root
            .trace(path.as_os_str().as_bytes(), None, follow)?;
        let names = above.iter().map(|(_, name)| name).chain(&last);
        let mut path = PathBuf::from("/");
        path.extend(names.map(|name| OsStr::from_bytes(name.as_bytes())));
        Ok(path)
    }

    pub(super) fn resolve(&self, path: &Path, follow: bool) -> Result<(Remote, Option<Name>)> {
        self.0
            .root
            .resolve(path.as_os_str().as_bytes(), None, follow)
    }

    /// The directory and the name of an entry that is about to be removed or renamed.
    pub(super) fn entry(&self, path: &Path) -> Result<(Remote, Name)> {
        let mut names = path.as_os_str().as_bytes().split(|byte| *byte == b'/');
        let is_dot = names.rfind(|name| !name.is_empty()) == Some(b".");
        match self.resolve(path, false)? {
            (parent, Some(name)) if !is_dot => Ok((parent, name)),
            _ => Err(Error::new(
                ErrorKind::InvalidInput,
                "the path is the root, or ends with `.` or `..`",
            )),
        }
    }

    pub(super) fn attr(&self, path: &Path, follow: bool) -> Result<Attr> {
        let attr = match self.resolve(path, follow)? {
            (parent, Some(name)) => parent.lookup(&name)?,
            (directory, None) => directory.attr()?,
        };
        match has_slash(path) && attr.kind != FileKind::Directory {
            true => Err(Errno::ENOTDIR.into()),
            false => Ok(attr),
        }
    }
}

fn has_slash(path: &Path) -> bool {
    path.as_os_str().as_bytes().ends_with(b"/")
}

/// The set-group-id bit of a mode.
const SET_GROUP: u16 = 0o2000;

impl FileSystem {
    /// Creates a symbolic link. An absolute `target` is a path from the root, like any other. The link stores it as a
    /// relative one, which leads to the same file in every mount.
    pub fn symlink(&self, target: impl AsRef<Path>, link: impl AsRef<Path>) -> Result<()> {
        let (parent, name) = self.free_entry(link.as_ref())?;
        let mut target = target.as_ref().to_owned();
        if target.is_absolute() {
            let mut directory = self.canonical_entry(link.as_ref())?;
            let mut up = PathBuf::new();
            while directory.pop() && !target.starts_with(&directory) {
                up.push("..");
            }
            up.extend(target.components().skip(directory.components().count()));
            target = if up.as_os_str().is_empty() {
                ".".into()
            } else {
                up
            };
        }
        let target = Bytes::copy_from_slice(target.as_os_str().as_bytes());
        parent.make(&name, &Make::Symlink(target), 0o777)
    }

    /// Returns the target of a symbolic link.
    pub fn read_link(&self, path: impl AsRef<Path>) -> Result<PathBuf> {
        let (parent, name) = self.entry(path.as_ref())?;
        if parent.lookup(&name)?.kind != FileKind::Symlink {
            return Err(Errno::EINVAL.into());
        }
        Ok(OsStr::from_bytes(&parent.read_link(&name)?).into())
    }

    /// Gives a file another name. A user needs to own the file, or to be able to read and write it.
    pub fn hard_link(&self, original: impl AsRef<Path>, link: impl AsRef<Path>) -> Result<()> {
        again_if_stale(|| {
            let attr = self.attr(original.as_ref(), false)?;
            let (parent, name) = self.free_entry(link.as_ref())?;
            if !parent.is_owner(&attr) {
                permitted(attr.kind == FileKind::File && attr.mode & 0o6000 == 0)?;
                parent.require(User::READ | User::WRITE, &attr)?;
            }
            parent.link(&parent.other(attr.inode, None), &name)
        })
    }

    /// Sets the mode of a file or directory. It follows symbolic links.
    pub fn set_permissions(&self, path: impl AsRef<Path>, permissions: Permissions) -> Result<()> {
        let (root, attr) = (&self.0.root, self.attr(path.as_ref(), true)?);
        let (user, mut mode) = (&root.session.user, (permissions.mode() & 0o7777) as u16);
        if user.uid != 0 && !user.is_in(attr.gid) {
            mode &= !SET_GROUP;
        }
        let update = Update {
            mode: Some(mode),
            ..Update::default()
        };
        root.other(attr.inode, None).update(&update).map(drop)
    }

    /// Sets the times of a file or directory to the present. It follows symbolic links.
    pub fn touch(&self, path: impl AsRef<Path>) -> Result<()> {
        let (root, at) = (&self.0.root, &self.0.root.session);
        at.check_present()?;
        again_if_stale(|| {
            let attr = self.attr(path.as_ref(), true)?;
            if !root.is_owner(&attr) {
                root.require(User::WRITE, &attr)?;
            }
            let (atime, mtime) = (Some(SetTime::Now), Some(SetTime::Now));
            at.wait(at.dfs.setattr(
                attr.inode,
                SetAttr {
                    atime,
                    mtime,
                    ..SetAttr::default()
                },
            ))
            .map(drop)
        })
    }

    /// The directory and the name for a new link.
    fn free_entry(&self, path: &Path) -> Result<(Remote, Name)> {
        match self.resolve(path, false)? {
            (parent, Some(name))
                if unless(ErrorKind::NotFound, parent.lookup(&name))?.is_none() =>
            {
                Ok((parent, name))
            }
            _ => Err(Errno::EEXIST.into()),
        }
    }
}
