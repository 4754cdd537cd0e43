//! Checks the requests of a squashed root as those of user 65534, because the kernel lets root pass.
//!
//! The kernel resolves cached names without a request, so each check covers the ancestors too. Lookups
//! pass: a refusal could drop the entry of another user's working directory, and the mounts below it.
//! The mount's own processes rely on that.

use super::shared::Adapter;
use crate::{ids, invalidation::References, retries::Retries, root::Root, top};
use dfs_client::{Dfs, Error, Program, absence};
use dfs_host::procfs;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, SetAttr, SetTime},
    error::FsError,
    id::InodeId,
    name::Name,
    service::User,
};
use std::sync::Arc;

/// Open flag of execve(2). The kernel holds the handle while the program runs.
pub(super) const FMODE_EXEC: i32 = 0x20;

const STICKY: u16 = 0o1000;

/// The use of an inode.
#[derive(Clone, Copy)]
pub(super) enum Need<'a> {
    /// An open with these flags.
    Open(i32),
    Read,
    /// A new entry in a directory.
    Create,
    /// The removal or replacement of an entry.
    Remove(&'a Name),
    /// The move of an entry to a directory.
    Move(&'a Name, InodeId),
    Link,
    Set(&'a SetAttr),
    /// A change of an extended attribute.
    Xattr(&'a [u8]),
}

/// The caller of a request, if it is a squashed root.
pub(super) struct Squash(Option<Box<Nobody>>);

struct Nobody {
    user: User,
    dfs: Dfs,
    root: Arc<Root>,
    references: Arc<References>,
    retries: Arc<Retries>,
}

impl Adapter {
    /// Identifies the caller of this thread's request.
    pub(super) fn squash(&self) -> Squash {
        let root = Program::current().filter(|one| one.uid == 0 && self.dfs.squashes_root());
        Squash(root.map(|Program { id, uid, gid }| {
            let groups = ids::groups_in(&procfs::read(id, "status").unwrap_or_default());
            let mut user = User { uid, gid, groups };
            user.squash();
            Box::new(Nobody {
                user,
                dfs: self.dfs.clone(),
                root: self.root.clone(),
                references: self.replier.references.clone(),
                retries: self.answers.retries.clone(),
            })
        }))
    }
}

impl Squash {
    pub(super) fn applies(&self) -> bool {
        self.0.is_some()
    }

    /// Fails as the kernel would for user 65534. Other callers pass.
    pub(super) async fn check(&self, inode: InodeId, need: Need<'_>) -> Result<(), Error> {
        match &self.0 {
            Some(nobody) => Box::pin(nobody.check(inode, need)).await,
            None => Ok(()),
        }
    }
}

impl Nobody {
    async fn check(&self, inode: InodeId, need: Need<'_>) -> Result<(), Error> {
        let attr = self.root.getattr(inode).await?;
        self.reach(&attr, need).await?;
        let owns = attr.uid == User::NOBODY;
        let wanted = match need {
            Need::Open(flags) if flags & FMODE_EXEC != 0 => User::SEARCH,
            Need::Open(flags) => match flags & libc::O_ACCMODE {
                libc::O_RDONLY if flags & libc::O_TRUNC == 0 => User::READ,
                libc::O_WRONLY => User::WRITE,
                _ => User::READ | User::WRITE,
            },
            Need::Read => User::READ,
            Need::Create | Need::Remove(_) | Need::Move(..) => User::WRITE | User::SEARCH,
            Need::Set(set) if !self.may_set(&attr, set) => return permitted(false),
            Need::Set(set) if set.size.is_some() => User::WRITE,
            Need::Xattr(name) if name.starts_with(b"user.") => User::WRITE,
            Need::Xattr(_) => return permitted(owns),
            Need::Set(_) | Need::Link if owns => return Ok(()),
            Need::Set(_) => User::WRITE,
            // This is the rule of the sysctl fs.protected_hardlinks.
            Need::Link => User::READ | User::WRITE,
        };
        self.require(wanted, &attr).await?;
        if let Need::Remove(name) | Need::Move(name, _) = need
            && let Some(entry) = absence(self.dfs.lookup(inode, name).await)?
        {
            permitted(attr.mode & STICKY == 0 || owns || entry.uid == User::NOBODY)?;
            if entry.kind == FileKind::Directory && matches!(need, Need::Move(_, to) if to != inode)
            {
                self.require(User::WRITE, &entry).await?;
            }
        }
        Ok(())
    }

    /// Applies the rules of ownership. The master replaces id 0.
    fn may_set(&self, attr: &Attr, set: &SetAttr) -> bool {
        if attr.uid == User::NOBODY {
            let is_member = |gid| [0, attr.gid].contains(&gid) || self.user.is_in(gid);
            return matches!(set.uid, None | Some(0 | User::NOBODY))
                && set.gid.is_none_or(is_member);
        }
        let is_explicit = |time: &Option<SetTime>| matches!(time, Some(SetTime::At(_)));
        (set.mode, set.uid, set.gid) == (None, None, None)
            && !is_explicit(&set.atime)
            && !is_explicit(&set.mtime)
    }

    /// Checks the directories between the mount's top and an inode.
    async fn reach(&self, attr: &Attr, need: Need<'_>) -> Result<(), Error> {
        let is_linked = matches!(need, Need::Open(_)) && attr.links > 1;
        match self.search_ancestors(attr.clone()).await {
            // The caller may have used another name. ESTALE makes the kernel look that one up.
            Err(Error::Refused(FsError::Denied(_))) if is_linked && !self.retries.is_running() => {
                Err(FsError::Stale(attr.inode).into())
            }
            // Only a descriptor leads into a removed directory.
            Err(Error::Refused(FsError::Stale(_))) => Ok(()),
            outcome => outcome,
        }
    }

    async fn search_ancestors(&self, mut at: Attr) -> Result<(), Error> {
        while ![top::get(), InodeId::ROOT].contains(&at.inode) {
            let parent = match at.kind {
                FileKind::Directory => Some(self.dfs.parent(at.inode).await?),
                _ => self.references.directory_of(at.inode),
            };
            let Some(parent) = parent.filter(|parent| *parent != at.inode) else {
                break;
            };
            at = self.root.getattr(parent).await?;
            self.require(User::SEARCH, &at).await?;
        }
        Ok(())
    }

    async fn require(&self, wanted: u16, attr: &Attr) -> Result<(), Error> {
        let acl = match attr.acls.access {
            true => self.root.acl(attr.inode, AclKind::Access).await?,
            false => None,
        };
        let acl = acl.map(|acl| acl.bytes).unwrap_or_default();
        match self.user.may(wanted, (attr.uid, attr.gid, attr.mode), &acl) {
            true => Ok(()),
            false => Err(FsError::Denied("this identity squashes root".to_owned()).into()),
        }
    }
}

fn permitted(is_owner: bool) -> Result<(), Error> {
    is_owner.then_some(()).ok_or(FsError::NotPermitted.into())
}
