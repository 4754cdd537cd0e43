//! Passes an owner and permissions on. A copy with another group or without its ACL grants no extra access.

use super::tree::{Inode, Stat, Update};
use bytes::Bytes;
use dfs_proto::attr::AclKind;
use std::io::{Error, ErrorKind, Result};

/// The tags of an ACL's entries, from linux/posix_acl.h.
const USER: u8 = 0x02;
const OWN_GROUP: u8 = 0x04;
const GROUP: u8 = 0x08;
const MASK: u8 = 0x10;
const OTHERS: u8 = 0x20;

/// The bytes of an ACL before its entries.
const HEAD_BYTES: usize = 4;

/// A mode with its access ACL, which may be empty. With an ACL, the mode's group bits are the mask.
#[derive(Clone, Debug)]
pub struct Rights {
    pub mode: u16,
    pub acl: Bytes,
}

impl Rights {
    /// The rights that all entries with these tags have within the mask.
    fn common(&self, tags: &[u8]) -> u16 {
        let (entries, _) = self
            .acl
            .get(HEAD_BYTES..)
            .unwrap_or_default()
            .as_chunks::<8>();
        let tagged = entries.iter().filter(|entry| tags.contains(&entry[0]));
        tagged.fold(0o7, |all, entry| all & u16::from(entry[2]) & self.mode >> 3)
    }

    fn with_entry(&self, tag: u8, bits: u16) -> Rights {
        let mut acl = self.acl.to_vec();
        let (entries, _) = acl
            .get_mut(HEAD_BYTES..)
            .unwrap_or_default()
            .as_chunks_mut::<8>();
        for entry in entries.iter_mut().filter(|entry| entry[0] == tag) {
            entry[2] = (bits & 0o7) as u8;
        }
        Rights {
            acl: acl.into(),
            ..*self
        }
    }

    /// The rights after a chmod.
    pub fn with_mode(&self, mode: u16) -> Rights {
        Rights {
            mode,
            ..self.with_entry(MASK, mode >> 3).with_entry(OTHERS, mode)
        }
    }

    /// The mode for a copy without the ACL. A user of a named entry then counts for the group or the others.
    pub fn flat(&self) -> u16 {
        self.mode & (!0o77 | self.common(&[OWN_GROUP, USER]) << 3 | self.common(&[USER, GROUP]))
    }

    /// The rights for a copy with another group. Named entries stay.
    pub fn regrouped(&self) -> Rights {
        if self.acl.is_empty() {
            return self.with_mode(for_anyone(self.mode));
        }
        let others = self.mode & self.common(&[OWN_GROUP]);
        self.with_entry(OWN_GROUP, others & self.common(&[GROUP]))
            .with_mode(self.mode & !0o7 | others)
    }
}

/// The mode for a copy whose group bits serve other users than the source's. All get what all had.
pub fn for_anyone(mode: u16) -> u16 {
    let both = mode >> 3 & mode & 0o7;
    mode & !0o77 | both << 3 | both
}

/// An inode's access ACL, or no bytes.
pub fn acl_of(inode: &dyn Inode) -> Result<Bytes> {
    Ok(inode.xattr(AclKind::Access.name())?.unwrap_or_default())
}

/// Whether the caller may not make a change, or the file system cannot. A container may lack the ids.
pub fn is_refusal(error: &Error) -> bool {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    [PermissionDenied, InvalidInput, Unsupported].contains(&error.kind())
}

/// Gives a copy the `wanted` owner and group, or else only the group, as far as the caller may.
pub fn give(copy: &dyn Inode, wanted: Stat) -> Result<Stat> {
    let new = copy.stat()?;
    let [uid, gid] = [(wanted.uid, new.uid), (wanted.gid, new.gid)]
        .map(|(id, present)| (id != present).then_some(id));
    for uid in [uid, None].into_iter().filter(|uid| uid.or(gid).is_some()) {
        match copy.update(&Update {
            uid,
            gid,
            ..Update::default()
        }) {
            Err(error) if is_refusal(&error) => {}
            given => return given,
        }
    }
    Ok(new)
}

/// Replaces any inherited ACL, and returns the mode.
pub fn set_rights(copy: &dyn Inode, rights: &Rights) -> Result<u16> {
    let acl = Some(&rights.acl).filter(|acl| !acl.is_empty());
    copy.set_xattr(AclKind::Access.name(), acl)
        .map(|()| rights.mode)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::service::User;

    const OWNER: u32 = 1;
    const NAMED_USER: u32 = 2;
    const SOURCE_GROUP: u32 = 10;
    const COPY_GROUP: u32 = 11;
    const NAMED_GROUP: u32 = 12;

    /// All modes and all ACLs with one named user and group, for the read permission.
    fn sources() -> impl Iterator<Item = Rights> {
        (0..64_u16).map(|n| {
            let bits = |at: u16| (n >> at & 1) * User::READ;
            let entry = |(tag, bits, id): (u8, u16, u32)| {
                [[tag, 0], bits.to_le_bytes()]
                    .concat()
                    .into_iter()
                    .chain(id.to_le_bytes())
            };
            let entries = [
                (0x01, 6, 0),
                (USER, bits(2), NAMED_USER),
                (OWN_GROUP, bits(3), 0),
                (GROUP, bits(4), NAMED_GROUP),
                (MASK, bits(1), 0),
                (OTHERS, bits(0), 0),
            ];
            let acl = [2, 0, 0, 0]
                .into_iter()
                .chain(entries.into_iter().flat_map(entry));
            Rights {
                mode: 0o600 | bits(1) << 3 | bits(0),
                acl: acl.filter(|_| bits(5) > 0).collect(),
            }
        })
    }

    #[test]
    fn no_user_gains_a_right_when_a_copy_loses_its_group_or_acl() {
        let plain = |mode| Rights {
            mode,
            acl: Bytes::new(),
        };
        for (source, n) in sources().flat_map(|one| (0..16).map(move |n| (one.clone(), n))) {
            let groups = [SOURCE_GROUP, COPY_GROUP, NAMED_GROUP].into_iter().zip(1..);
            let user = User {
                uid: NAMED_USER + (n & 1),
                gid: 99,
                groups: groups
                    .filter(|(_, at)| n >> at & 1 == 1)
                    .map(|(gid, _)| gid)
                    .collect(),
            };
            let reads =
                |rights: &Rights, gid| user.may(User::READ, (OWNER, gid, rights.mode), &rights.acl);
            for (copy, gid) in [
                (plain(source.flat()), SOURCE_GROUP),
                (plain(for_anyone(source.flat())), COPY_GROUP),
                (source.regrouped(), COPY_GROUP),
            ] {
                assert!(
                    reads(&source, SOURCE_GROUP) || !reads(&copy, gid),
                    "{user:?}: {source:?} as {copy:?}"
                );
            }
        }
    }

    #[test]
    fn a_file_that_all_may_read_stays_so() {
        for source in sources().filter(|one| one.flat() == 0o644) {
            assert_eq!(
                (for_anyone(source.flat()), source.regrouped().flat()),
                (0o644, 0o644)
            );
        }
        assert_eq!(sources().filter(|one| one.flat() == 0o644).count(), 9);
    }
}
