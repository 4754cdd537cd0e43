//! Permission checks that the kernel cannot make, makes on stale attributes, or omits for a squashed root.
//!
//! Setting an ACL preserves set-group-id only for a group member or a caller with `CAP_FSETID`.
//! Requests carry one group only, and fuser does not pass on `FUSE_SETXATTR_ACL_KILL_SGID`. The
//! mount therefore reads the caller's credentials from /proc. A caller in another PID namespace, or
//! behind `hidepid`, is invisible there. It preserves the bit unless that could gain it a privilege.
//!
//! Only the owner may change attributes. The kernel checks its cached owner, which another mount
//! may have changed.
//!
//! The kernel resolves cached names without a request, so each check of a squashed root covers the ancestors
//! too. Lookups pass: a refusal could drop the entry of another user's working directory, and the mounts
//! below it. The mount's own processes rely on that.

use super::shared::Adapter;
use crate::{
    caches::References,
    ids,
    requests::{caller::thread_of, retries::Retries, root::Root},
    top,
};
use dfs_client::{Dfs, Error, Program, absence};
use dfs_host::procfs::{self, status_field};
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, GROUP_EXECUTES, SET_GROUP, SET_USER, SetAttr, SetTime},
    error::FsError,
    id::InodeId,
    name::Name,
    service::User,
};
use fuser::Request;
use std::sync::Arc;

/// The capability to change ownership.
const CAP_CHOWN: u32 = 0;
/// The capability to bypass permissions.
const CAP_DAC_OVERRIDE: u32 = 1;

/// The capability to bypass owner checks.
const CAP_FOWNER: u32 = 3;
/// The capability to preserve set-group-id.
const CAP_FSETID: u32 = 4;

/// The requested changes that only the owner may make.
#[derive(Debug, Clone, Copy)]
pub(super) struct OwnerChanges {
    pub(super) mode: Option<u16>,
    /// Whether the user or group changes.
    pub(super) owner: bool,
    /// Whether times are set to explicit values.
    pub(super) times: bool,
}

impl OwnerChanges {
    pub(super) fn is_any(&self) -> bool {
        self.mode.is_some() || self.owner || self.times
    }
}

/// The caller of a request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Requester {
    uid: Option<u32>,
    gid: Option<u32>,
    thread: u32,
}

impl Requester {
    pub(super) fn of(request: &Request) -> Requester {
        Requester {
            uid: request.uid().map(ids::user),
            gid: request.gid().map(ids::group),
            thread: thread_of(request),
        }
    }

    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    /// Whether the caller is the owner. Capabilities do not count, because a user namespace grants them.
    pub(super) fn owns(self, attr: &Attr, is_squashed: bool) -> bool {
        match is_squashed {
            true => attr.uid == User::NOBODY,
            false => self.uid == Some(attr.uid),
        }
    }

    /// Whether the caller has the `wanted` permissions. Must be called before the reply.
    pub(super) fn may(self, wanted: u16, attr: &Attr, acl: &[u8]) -> bool {
        let Some((uid, gid)) = self.uid.zip(self.gid) else {
            return false;
        };
        let (mut user, mut owner) = (
            User {
                uid,
                gid,
                groups: Vec::new(),
            },
            attr.uid,
        );
        let Some(status) = self.status() else {
            return user.may_in_any_groups(wanted, (owner, attr.gid, attr.mode), acl);
        };
        user.groups = ids::groups_in(&status);
        if self.is_root() && !has_capability(&status, CAP_DAC_OVERRIDE) {
            // Such a root is an ordinary user, so it gets an id without privileges.
            (user.uid, owner) = (u32::MAX, if owner == 0 { u32::MAX } else { owner });
        }
        user.may(wanted, (owner, attr.gid, attr.mode), acl)
    }

    /// Whether the caller may make these changes. Must be called before the reply.
    pub(super) fn may_change(self, known: &Attr, what: &OwnerChanges) -> bool {
        // Kernels before Linux 5.11 clear set-user-id with a setattr on behalf of any writer.
        let takes_only = |mode| mode & !known.mode == 0 && mode | 0o6000 == known.mode | 0o6000;
        let writes = !what.owner && !what.times && what.mode.is_some_and(takes_only);
        if writes || self.uid == Some(known.uid) {
            return true;
        }
        let status = self.status().unwrap_or_default();
        let gives_away = what.owner && !what.times && what.mode.is_none();
        has_capability(&status, CAP_FOWNER) || gives_away && has_capability(&status, CAP_CHOWN)
    }

    /// Fails unless the caller may set or remove an ACL. Must be called before the reply.
    pub(super) fn check_acl_change(self, known: &Attr) -> Result<(), FsError> {
        let is_privileged = || has_capability(&self.status().unwrap_or_default(), CAP_FOWNER);
        let may = self.is_root() || self.uid == Some(known.uid) || is_privileged();
        may.then_some(()).ok_or(FsError::NotPermitted)
    }

    /// Reads the calling thread's status, which is valid until the reply. The read takes
    /// microseconds, so it runs inline. Returns `None` for an invisible thread.
    fn status(self) -> Option<String> {
        procfs::read(self.thread, "status")
    }

    /// Whether the caller may preserve set-group-id on files of `group`; `None` if that is unknown.
    /// Must be called before the reply, while the calling thread is sure to exist.
    fn may_set_group(self, group: u32) -> Option<bool> {
        if self.gid == Some(group) {
            return Some(true);
        }
        let Some(status) = self.status() else {
            return self.is_root().then_some(true);
        };
        // Capabilities of root in a user namespace do not count.
        Some(self.is_root() && has_capability(&status, CAP_FSETID) || is_member(&status, group))
    }

    /// Whether this caller's new access ACL clears set-group-id.
    pub(super) fn acl_clears_set_group(self, known: &Attr, acl: &[u8]) -> bool {
        let is_harmless = || known.kind == FileKind::Directory || executes(acl) & !known.mode == 0;
        !self.may_set_group(known.gid).unwrap_or_else(is_harmless)
    }

    /// The change of mode that must accompany this caller's change of a file's data or owner.
    ///
    /// The master clears set-group-id only if the group may execute. A caller outside the group
    /// clears it in any case.
    pub(super) fn clears_set_group(self, known: &Attr) -> Option<SetAttr> {
        let clears = known.mode & (SET_GROUP | GROUP_EXECUTES) == SET_GROUP
            && known.kind != FileKind::Directory
            && self.may_set_group(known.gid) == Some(false);
        clears.then(|| SetAttr {
            mode: Some(known.mode & !(SET_USER | SET_GROUP)),
            ..SetAttr::default()
        })
    }
}

/// The execute bits of the mode that an ACL implies. The tags are those of linux/posix_acl.h.
fn executes(acl: &[u8]) -> u16 {
    let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
    let bit = |tag| {
        let entry = entries.iter().find(|entry| entry[0] == tag)?;
        Some(u16::from(entry[2] & 1))
    };
    let (owner, group, other) = (bit(0x01), bit(0x10).or(bit(0x04)), bit(0x20));
    owner.unwrap_or(0) << 6 | group.unwrap_or(0) << 3 | other.unwrap_or(0)
}

fn has_capability(status: &str, right: u32) -> bool {
    let rights = u64::from_str_radix(status_field(status, "CapEff"), 16).unwrap_or(0);
    rights >> right & 1 == 1
}

fn is_member(status: &str, group: u32) -> bool {
    ids::groups_in(status).contains(&group)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    const STATUS: &str =
        "Name:\tx\nGid:\t5\t5\t5\t5\nGroups:\t5 20 1000 \nCapEff:\t0000000000000010\n";

    #[test]
    fn members_are_known_by_their_groups() {
        assert!(is_member(STATUS, 20) && is_member(STATUS, 1000));
        assert!(!is_member(STATUS, 2) && !is_member("", 0));
    }

    #[test]
    fn a_capability_is_one_bit_of_the_effective_set() {
        let may = |status: &str| has_capability(status, CAP_FSETID);
        assert!(may(STATUS) && may("CapEff:\t000001ffffffffff\n"));
        assert!(!may("CapEff:\t00000000000000ef\n") && !may(""));
    }
}
