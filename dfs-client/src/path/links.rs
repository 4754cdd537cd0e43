//! The calls of [`FileSystem`] for links, permissions and times.

use super::{
    cluster::{Remote, again_if_stale, permitted},
    filesystem::FileSystem,
    tree::{Directory, Inode, Update, unless},
};
use bytes::Bytes;
use dfs_proto::{
    attr::{FileKind, SetAttr, SetTime},
    change::Make,
    name::Name,
    service::User,
};
use nix::errno::Errno;
use std::{
    ffi::OsStr,
    fs::Permissions,
    io::{ErrorKind, Result},
    os::unix::{ffi::OsStrExt, fs::PermissionsExt},
    path::{Path, PathBuf},
};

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
