//! Resolves a path in a cluster, as the kernel would.

use super::{
    cluster::Remote,
    tree::{Directory, unless},
};
use dfs_proto::{attr::FileKind, name::Name};
use nix::errno::Errno;
use std::{
    ffi::OsStr,
    io::{Error, ErrorKind, Result},
    os::unix::ffi::OsStrExt,
    path::Path,
};

/// Maximum number of symbolic links followed in one path.
pub const LINKS_MAX: u32 = 40;

type Way = Vec<(Remote, Name)>;

impl Remote {
    /// Finds the directory of a path's last name, from this root. A symbolic link there is followed only
    /// with `follow`. An absolute link must lead below `mounted`, the root's mount point.
    ///
    /// Without a name, the path means the directory itself.
    pub fn resolve(
        &self,
        path: &[u8],
        mounted: Option<&Path>,
        follow: bool,
    ) -> Result<(Remote, Option<Name>)> {
        self.trace(path, mounted, follow)
            .map(|(_, directory, name)| (directory, name))
    }

    /// Like [`Remote::resolve`], and first returns the directories above the result, each with its entry on the way.
    pub(super) fn trace(
        &self,
        path: &[u8],
        mounted: Option<&Path>,
        follow: bool,
    ) -> Result<(Way, Remote, Option<Name>)> {
        let leads_out = || {
            Error::new(
                ErrorKind::CrossesDevices,
                "the path leads out of the file system",
            )
        };
        let (mut ahead, mut above, mut at, mut links) =
            (reversed(path), Vec::new(), self.clone(), 0);
        while let Some(name) = ahead.pop() {
            if name == b".." {
                (at, _) = above.pop().ok_or_else(leads_out)?;
                continue;
            }
            let name =
                Name::new(&name).map_err(|why| Error::new(ErrorKind::InvalidFilename, why))?;
            let found = unless(ErrorKind::NotFound, at.lookup(&name))?;
            match found.map(|found| (found.kind, found.inode)) {
                Some((FileKind::Symlink, _)) if follow || !ahead.is_empty() => links += 1,
                _ if ahead.is_empty() => return Ok((above, at, Some(name))),
                Some((FileKind::Directory, inode)) => {
                    let below = at.other(inode, None);
                    above.push((std::mem::replace(&mut at, below), name));
                    continue;
                }
                Some(_) => return Err(Errno::ENOTDIR.into()),
                None => return Err(Errno::ENOENT.into()),
            }
            if links > LINKS_MAX {
                return Err(Errno::ELOOP.into());
            }
            let target = at.read_link(&name)?;
            let mut target = Path::new(OsStr::from_bytes(&target));
            if target.is_absolute() {
                let inside = mounted.and_then(|point| target.strip_prefix(point).ok());
                (target, above, at) = (inside.ok_or_else(leads_out)?, Vec::new(), self.clone());
            }
            ahead.extend(reversed(target.as_os_str().as_bytes()));
        }
        Ok((above, at, None))
    }
}

fn reversed(path: &[u8]) -> Vec<Vec<u8>> {
    let names = path.rsplit(|byte| *byte == b'/');
    names
        .filter(|name| !matches!(name, [] | [b'.']))
        .map(<[u8]>::to_vec)
        .collect()
}
