//! What who asks may do, where the kernel does not know or has not looked well enough.
//!
//! Who sets an access-control list may leave set-group-id where it is as a member of the group, or with the right
//! for it. Requests carry one group only (and fuser does not pass on `FUSE_SETXATTR_ACL_KILL_SGID`), so
//! the caller is looked at.
//!
//! Attributes are for the owner to change. The kernel compares with the owner that it knew last, who may have lost
//! the file on another mount.

use dfs_proto::attr::Attr;
use fuser::Request;

/// The right to change owners.
const CAP_CHOWN: u32 = 0;
/// The right to change what is another's.
const CAP_FOWNER: u32 = 3;
/// The right to leave set-group-id alone.
const CAP_FSETID: u32 = 4;

/// What is to be changed that only the owner may.
#[derive(Debug, Clone, Copy)]
pub(super) struct Owners {
    pub(super) mode: Option<u16>,
    /// User or group.
    pub(super) owner: bool,
    /// Times that are not those of now.
    pub(super) times: bool,
}

impl Owners {
    pub(super) fn is_any(&self) -> bool {
        self.mode.is_some() || self.owner || self.times
    }
}

/// Who asks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asker {
    uid: Option<u32>,
    gid: Option<u32>,
    thread: u32,
}

impl Asker {
    pub(super) fn of(request: &Request) -> Asker {
        Asker {
            uid: request.uid(),
            gid: request.gid(),
            thread: request.pid(),
        }
    }

    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    /// Whether it may change these attributes of an inode. Asked while the request is not answered.
    pub(super) fn may_change(self, known: &Attr, what: &Owners) -> bool {
        // Kernels before Linux 5.11 take set-user-id away themselves, for whoever writes.
        let takes_only = |mode| mode & !known.mode == 0 && mode | 0o6000 == known.mode | 0o6000;
        let writes = !what.owner && !what.times && what.mode.is_some_and(takes_only);
        if writes || self.uid == Some(known.uid) {
            return true;
        }
        let status = self.status();
        let gives_away = what.owner && !what.times && what.mode.is_none();
        has_right(&status, CAP_FOWNER) || gives_away && has_right(&status, CAP_CHOWN)
    }

    /// What the kernel says of the thread, as long as its request is not answered. It makes that up in
    /// microseconds: not worth a thread. What cannot be seen, in another PID namespace say, gives no rights.
    fn status(self) -> String {
        std::fs::read_to_string(format!("/proc/{}/status", self.thread)).unwrap_or_default()
    }

    /// Whether files of this group may keep set-group-id. Asked while the request is not answered:
    /// until then its thread is there.
    pub(super) fn may_set_group(self, group: u32) -> bool {
        if self.gid == Some(group) {
            return true;
        }
        let status = self.status();
        // The rights of a root of its own, in a user namespace, do not count here.
        self.uid == Some(0) && has_right(&status, CAP_FSETID) || is_member(&status, group)
    }
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let mut lines = status.lines();
    let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.unwrap_or_default().trim()
}

fn has_right(status: &str, right: u32) -> bool {
    let rights = u64::from_str_radix(field(status, "CapEff"), 16).unwrap_or(0);
    rights >> right & 1 == 1
}

fn is_member(status: &str, group: u32) -> bool {
    let mut groups = field(status, "Groups").split_whitespace();
    groups.any(|member| member.parse() == Ok(group))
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
    fn the_right_is_one_bit() {
        let may = |status: &str| has_right(status, CAP_FSETID);
        assert!(may(STATUS) && may("CapEff:\t000001ffffffffff\n"));
        assert!(!may("CapEff:\t00000000000000ef\n") && !may(""));
    }
}
