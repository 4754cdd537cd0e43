//! Gives conflicting content a name in the directory of conflicts, for which the master raises an
//! alarm.
//!
//! The name is `/dfs-conflicts/HOST-UID/` and the original path. Only the owner may enter the second
//! directory, because the original ancestors may have protected the file.

use crate::{cache_grant::absence, core::Core, error::Error, fs::Dfs, link::Seen};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Caller, Make, RenameMode},
    error::FsError,
    id::InodeId,
    name::Name,
};

/// The bytes of a name that precede a number which makes it unique.
const STEM_BYTES_MAX: usize = 200;

/// The rescue of one inode.
pub(super) struct Rescue<'a> {
    dfs: &'a Dfs,
    owner: Caller,
    /// The names below the directory of conflicts.
    path: Vec<Name>,
}

/// Returns `name`, then `name.1`, `name.2` and so on.
fn variants(name: &Name) -> impl Iterator<Item = Name> {
    let stem = &name.as_bytes()[..name.as_bytes().len().min(STEM_BYTES_MAX)];
    let numbered = (1u32..).map(move |number| [stem, format!(".{number}").as_bytes()].concat());
    let numbered = numbered.filter_map(|bytes| Name::new(&bytes).ok());
    std::iter::once(name.clone()).chain(numbered)
}

impl<'a> Rescue<'a> {
    /// Prepares the rescue of `seen`, which had this `path` on the client `of`.
    pub(super) fn new(dfs: &'a Dfs, of: &Core, seen: &Seen, mut path: Vec<Name>) -> Rescue<'a> {
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.');
        let host = of.settings.host.chars().filter(is_plain);
        let host: String = host.take(STEM_BYTES_MAX).collect();
        let host = if host.is_empty() { "client" } else { &host };
        path.splice(..0, Name::new(format!("{host}-{}", seen.uid).as_bytes()));
        let (uid, gid, umask) = (seen.uid, seen.gid, 0);
        let owner = Caller { uid, gid, umask };
        Rescue { dfs, owner, path }
    }

    /// Creates an inode. Returns it with its path.
    pub(super) async fn make(
        &self,
        what: Make,
        mode: u16,
        caller: Caller,
    ) -> Result<(Attr, String), Error> {
        let (parent, name, path) = self.place().await?;
        Ok((
            self.dfs.make(parent, &name, what, mode, caller).await?,
            path,
        ))
    }

    /// Moves an entry. Returns its inode and its new path.
    pub(super) async fn take(&self, from: InodeId, old: &Name) -> Result<(Attr, String), Error> {
        let attr = self.dfs.lookup(from, old).await?;
        let (parent, name, path) = self.place().await?;
        let mode = RenameMode::NoReplace;
        self.dfs.rename(from, old, parent, &name, mode).await?;
        Ok((attr, path))
    }

    /// Links an inode. Returns it with its new path.
    pub(super) async fn link(&self, inode: InodeId) -> Result<(Attr, String), Error> {
        self.dfs.getattr(inode).await?;
        let (parent, name, path) = self.place().await?;
        Ok((self.dfs.link(inode, parent, &name).await?, path))
    }

    /// Makes the ancestors. Returns the last one, a free name in it, and the whole path.
    async fn place(&self) -> Result<(InodeId, Name, String), Error> {
        let (root, top) = (self.dfs.getattr(InodeId::ROOT).await?, Name::conflicts());
        let (uid, gid, umask) = (root.uid, root.gid, 0);
        let found = self.directory(root.inode, &top, 0o755, Caller { uid, gid, umask });
        let found = found.await?;
        if found.kind != FileKind::Directory {
            return Err(FsError::NotDirectory.into());
        }
        let (mut parent, mut path) = (found.inode, format!("/{top}"));
        let (last, ancestors) = self
            .path
            .split_last()
            .expect("the path begins with the host");
        let is_squashed = self.owner.uid == 0 && self.dfs.core.master.session().await?.squash;
        for ancestor in ancestors {
            for name in variants(ancestor) {
                let found = self.directory(parent, &name, 0o700, self.owner).await?;
                // An identity that squashes root creates root's directories for another user.
                let is_owners = found.uid == self.owner.uid || is_squashed;
                if found.kind == FileKind::Directory && is_owners {
                    (parent, path) = (found.inode, format!("{path}/{name}"));
                    break;
                }
            }
        }
        for name in variants(last) {
            if absence(self.dfs.lookup(parent, &name).await)?.is_none() {
                let path = format!("{path}/{name}");
                return Ok((parent, name, path));
            }
        }
        Err(FsError::Exists.into())
    }

    /// Returns the inode under a name, or else a new directory.
    async fn directory(
        &self,
        parent: InodeId,
        name: &Name,
        mode: u16,
        caller: Caller,
    ) -> Result<Attr, Error> {
        match absence(self.dfs.lookup(parent, name).await)? {
            Some(found) => Ok(found),
            None => {
                self.dfs
                    .make(parent, name, Make::Directory, mode, caller)
                    .await
            }
        }
    }
}
