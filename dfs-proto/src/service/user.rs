//! A user's credentials, and the POSIX permission check for them.

use serde::{Deserialize, Serialize};

// Tags of ACL entries, from linux/posix_acl.h.
const ACL_USER: u16 = 0x02;
const ACL_GROUP_OBJ: u16 = 0x04;
const ACL_GROUP: u16 = 0x08;

/// A user's credentials, as a machine states them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct User {
    /// The user's id.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The other groups.
    pub groups: Vec<u32>,
}

impl User {
    /// The permission to read.
    pub const READ: u16 = 0o4;
    /// The permission to write.
    pub const WRITE: u16 = 0o2;
    /// The permission to search a directory.
    pub const SEARCH: u16 = 0o1;
    /// The user and group that replace a squashed root, as in NFS.
    pub const NOBODY: u32 = 65_534;

    /// Replaces root's user and group.
    pub fn squash(&mut self) {
        let ids = [&mut self.uid, &mut self.gid].into_iter();
        for id in ids.chain(&mut self.groups).filter(|id| **id == 0) {
            *id = User::NOBODY;
        }
    }

    /// Whether the user belongs to a group.
    pub fn is_in(&self, group: u32) -> bool {
        self.gid == group || self.groups.contains(&group)
    }

    /// Whether the user has the `wanted` permissions, by the algorithm of acl(5). `acl` is the
    /// access list as an extended attribute, or empty.
    pub fn may(&self, wanted: u16, (uid, gid, mode): (u32, u32, u16), acl: &[u8]) -> bool {
        let grants = |bits: u16| bits & wanted == wanted;
        if self.uid == 0 || self.uid == uid {
            return self.uid == 0 || grants(mode >> 6);
        }
        // The mode's group bits are the mask of a list.
        let mask = mode >> 3;
        let mut by_group = (acl.is_empty() && self.is_in(gid)).then(|| grants(mask));
        let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
        for &[tag, _, bits, _, id @ ..] in entries {
            let (granted, id) = (grants(u16::from(bits) & mask), u32::from_le_bytes(id));
            let group = match u16::from(tag) {
                ACL_USER if id == self.uid => return granted,
                ACL_GROUP_OBJ => gid,
                ACL_GROUP => id,
                _ => continue,
            };
            if self.is_in(group) {
                by_group = by_group.max(Some(granted));
            }
        }
        by_group.unwrap_or(grants(mode))
    }

    /// Like [`User::may`], whatever further groups the user has. A group can take a permission away.
    pub fn may_in_any_groups(&self, wanted: u16, inode: (u32, u32, u16), acl: &[u8]) -> bool {
        let (entries, _) = acl.get(4..).unwrap_or_default().as_chunks::<8>();
        let listed = entries
            .iter()
            .map(|&[_, _, _, _, id @ ..]| u32::from_le_bytes(id));
        listed.chain([self.gid, inode.1]).all(|group| {
            let groups = [&self.groups[..], &[group]].concat();
            User { groups, ..*self }.may(wanted, inode, acl)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user() -> User {
        User {
            uid: 7,
            gid: 70,
            groups: vec![71],
        }
    }

    fn acl(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let mut bytes = vec![2, 0, 0, 0];
        for (tag, bits, id) in entries {
            bytes.extend([tag.to_le_bytes(), bits.to_le_bytes()].concat());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    #[test]
    fn the_first_matching_class_decides() {
        let reads = |file, entries: &[_]| user().may(User::READ, file, &acl(entries));
        let plain = |file| user().may(User::READ, file, &[]);
        assert!(plain((7, 0, 0o400)) && plain((0, 71, 0o040)) && plain((0, 0, 0o004)));
        assert!(!plain((7, 0, 0o044)) && !plain((0, 71, 0o404)) && !plain((0, 0, 0o440)));
        assert!(reads((0, 0, 0o640), &[(ACL_USER, 4, 7)]));
        assert!(!reads((0, 0, 0o624), &[(ACL_USER, 4, 7)]));
        assert!(!reads((0, 0, 0o644), &[(ACL_USER, 0, 7)]));
        assert!(!reads((0, 70, 0o644), &[(ACL_GROUP_OBJ, 0, 0)]));
        let two = [(ACL_GROUP_OBJ, 0, 0), (ACL_GROUP, 4, 71)];
        assert!(reads((0, 70, 0o640), &two));
    }
}
