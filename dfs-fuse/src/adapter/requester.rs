//! Permission checks that the kernel cannot make, or makes on stale attributes.
//!
//! Setting an ACL preserves set-group-id only for a group member or a caller with `CAP_FSETID`.
//! Requests carry one group only, and fuser does not pass on `FUSE_SETXATTR_ACL_KILL_SGID`. The
//! mount therefore reads the caller's credentials from /proc. A caller in another PID namespace, or
//! behind `hidepid`, is invisible there. It preserves the bit unless that could gain it a privilege.
//!
//! Only the owner may change attributes. The kernel checks its cached owner, which another mount
//! may have changed.

use crate::caller::thread_of;
use crate::ids;
use dfs_host::procfs::{self, status_field};
use dfs_proto::attr::{Attr, FileKind, GROUP_EXECUTES, SET_GROUP, SET_USER, SetAttr};
use dfs_proto::{error::FsError, service::User};
use fuser::Request;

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
