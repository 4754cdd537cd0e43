//! Permission checks that the kernel cannot make, or makes on stale attributes.
//!
//! Setting an ACL preserves set-group-id only for a group member or a caller with `CAP_FSETID`.
//! Requests carry one group only, and fuser does not pass on `FUSE_SETXATTR_ACL_KILL_SGID`. The
//! mount therefore reads the caller's credentials from /proc.
//!
//! Only the owner may change attributes. The kernel checks its cached owner, which another mount
//! may have changed.

use dfs_proto::attr::Attr;
use fuser::Request;

/// The capability to change ownership.
const CAP_CHOWN: u32 = 0;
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
            uid: request.uid(),
            gid: request.gid(),
            thread: request.pid(),
        }
    }

    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    /// Whether the caller may make these changes. Must be called before the reply.
    pub(super) fn may_change(self, known: &Attr, what: &OwnerChanges) -> bool {
        // Kernels before Linux 5.11 clear set-user-id with a setattr on behalf of any writer.
        let takes_only = |mode| mode & !known.mode == 0 && mode | 0o6000 == known.mode | 0o6000;
        let writes = !what.owner && !what.times && what.mode.is_some_and(takes_only);
        if writes || self.uid == Some(known.uid) {
            return true;
        }
        let status = self.status();
        let gives_away = what.owner && !what.times && what.mode.is_none();
        has_capability(&status, CAP_FOWNER) || gives_away && has_capability(&status, CAP_CHOWN)
    }

    /// Reads the calling thread's status, which is valid until the reply. The read takes
    /// microseconds, so it runs inline. An invisible thread, as in another PID namespace, gets no
    /// capabilities.
    fn status(self) -> String {
        std::fs::read_to_string(format!("/proc/{}/status", self.thread)).unwrap_or_default()
    }

    /// Whether the caller may preserve set-group-id on files of `group`. Must be called before the
    /// reply, while the calling thread is sure to exist.
    pub(super) fn may_set_group(self, group: u32) -> bool {
        if self.gid == Some(group) {
            return true;
        }
        let status = self.status();
        // Capabilities of root in a user namespace do not count.
        self.uid == Some(0) && has_capability(&status, CAP_FSETID) || is_member(&status, group)
    }
}

fn field<'a>(status: &'a str, name: &str) -> &'a str {
    let mut lines = status.lines();
    let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    found.unwrap_or_default().trim()
}

fn has_capability(status: &str, right: u32) -> bool {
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
    fn a_capability_is_one_bit_of_the_effective_set() {
        let may = |status: &str| has_capability(status, CAP_FSETID);
        assert!(may(STATUS) && may("CapEff:\t000001ffffffffff\n"));
        assert!(!may("CapEff:\t00000000000000ef\n") && !may(""));
    }
}
