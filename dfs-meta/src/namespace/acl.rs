//! POSIX access-control lists (ACLs): their format, storage and inheritance.
//!
//! Client kernels enforce access. This module only ensures that an ACL, its inode's mode and the inode's ACL
//! flags change together.
//!
//! The encoding is the kernel's xattr format, little-endian: a version (4 bytes, value 2), then per entry a
//! tag (2 bytes), rights (2) and an id (4). The nine mode bits mirror three entries: owner, group (or the
//! mask, if present) and others.

use crate::{
    namespace::{directory, xattr},
    tables::{
        rows::{InodeRow, XattrRow},
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{ACL_BYTES_MAX, AclKind, Attr, FileKind, SET_GROUP},
    change::Caller,
    error::FsError,
    id::InodeId,
    time::Timestamp,
};

/// The version of the format.
const VERSION: u32 = 2;

const HEAD_BYTES: usize = 4;
const ENTRY_BYTES: usize = 8;

/// The id of entries that name no specific user or group.
const NO_ID: u32 = u32::MAX;

/// Read, write, execute.
const ALL_RIGHTS: u16 = 0o7;

/// The mode bits that an ACL covers.
const PERMISSIONS: u16 = 0o777;

/// The principal to which an entry applies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Principal {
    /// The owner of the inode.
    Owner,
    /// A named user.
    User(u32),
    /// The group of the inode.
    OwnGroup,
    /// A named group.
    Group(u32),
    /// The upper bound on the rights of named users and all groups.
    Mask,
    /// Everyone else.
    Others,
}

impl Principal {
    fn of(tag: u16, id: u32) -> Option<Principal> {
        Some(match tag {
            0x01 => Principal::Owner,
            0x02 if id != NO_ID => Principal::User(id),
            0x04 => Principal::OwnGroup,
            0x08 if id != NO_ID => Principal::Group(id),
            0x10 => Principal::Mask,
            0x20 => Principal::Others,
            _ => return None,
        })
    }

    /// The encoded tag. Entries are sorted by it.
    fn tag(self) -> u16 {
        match self {
            Principal::Owner => 0x01,
            Principal::User(_) => 0x02,
            Principal::OwnGroup => 0x04,
            Principal::Group(_) => 0x08,
            Principal::Mask => 0x10,
            Principal::Others => 0x20,
        }
    }

    fn id(self) -> u32 {
        match self {
            Principal::User(id) | Principal::Group(id) => id,
            Principal::Owner | Principal::OwnGroup | Principal::Mask | Principal::Others => NO_ID,
        }
    }
}

/// A valid ACL: one entry each for owner, group and others, plus a mask if there are named entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct List(Vec<(Principal, u16)>);

impl List {
    /// Parses an ACL. Returns `None` if it has no entries, which requests its removal.
    pub fn parse(bytes: &[u8]) -> Result<Option<List>, FsError> {
        if bytes.len() > usize::try_from(ACL_BYTES_MAX).expect("4096") {
            return Err(FsError::TooLong(ACL_BYTES_MAX));
        }
        let Some((head, entries)) = bytes.split_at_checked(HEAD_BYTES) else {
            return match bytes {
                [] => Ok(None),
                _ => Err(invalid("its version is truncated")),
            };
        };
        if number(head) != VERSION {
            return Err(invalid("its version is not 2"));
        }
        let (entries, []) = entries.as_chunks::<ENTRY_BYTES>() else {
            return Err(invalid("its last entry is truncated"));
        };
        let list: Vec<(Principal, u16)> = entries.iter().map(entry).collect::<Result<_, _>>()?;
        match () {
            () if list.is_empty() => Ok(None),
            () if is_valid(&list) => Ok(Some(List(list))),
            () => Err(invalid(
                "it needs owner, users, group, groups, mask and others, in this order, and a mask \
                 where there are users or groups",
            )),
        }
    }

    /// Encodes the ACL.
    pub fn bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEAD_BYTES + ENTRY_BYTES * self.0.len());
        bytes.extend(VERSION.to_le_bytes());
        for (principal, rights) in &self.0 {
            bytes.extend(principal.tag().to_le_bytes());
            bytes.extend(rights.to_le_bytes());
            bytes.extend(principal.id().to_le_bytes());
        }
        Bytes::from(bytes)
    }

    /// The corresponding permission bits of the mode.
    pub fn mode(&self) -> u16 {
        self.rights(Principal::Owner) << 6
            | self.rights(self.middle()) << 3
            | self.rights(Principal::Others)
    }

    /// Whether the mode alone expresses this ACL.
    pub fn is_mode(&self) -> bool {
        self.0.len() == 3
    }

    /// Returns the ACL after chmod(2).
    pub fn with_mode(mut self, mode: u16) -> List {
        let middle = self.middle();
        for (principal, rights) in &mut self.0 {
            match principal {
                Principal::Owner => *rights = mode >> 6 & ALL_RIGHTS,
                Principal::Others => *rights = mode & ALL_RIGHTS,
                other if *other == middle => *rights = mode >> 3 & ALL_RIGHTS,
                _ => {}
            }
        }
        self
    }

    /// Derives a new inode's access ACL from this default ACL, limited to the requested `mode`.
    pub fn inherited(self, mode: u16) -> List {
        let both = self.mode() & mode;
        self.with_mode(both)
    }

    /// The entry that the mode's group bits represent.
    fn middle(&self) -> Principal {
        let masked = self
            .0
            .iter()
            .any(|(principal, _)| *principal == Principal::Mask);
        if masked {
            Principal::Mask
        } else {
            Principal::OwnGroup
        }
    }

    fn rights(&self, of: Principal) -> u16 {
        let entry = self.0.iter().find(|(principal, _)| *principal == of);
        entry.map_or(0, |(_, rights)| *rights)
    }
}

fn entry(bytes: &[u8; ENTRY_BYTES]) -> Result<(Principal, u16), FsError> {
    let half = |at: usize| u16::from_le_bytes([bytes[at], bytes[at + 1]]);
    let principal = Principal::of(half(0), number(&bytes[4..]));
    let principal = principal.ok_or_else(|| invalid("an entry has an invalid tag or id"))?;
    match half(2) {
        rights if rights & !ALL_RIGHTS == 0 => Ok((principal, rights)),
        _ => Err(invalid("an entry has rights other than rwx")),
    }
}

/// Validates as the kernel does: named users and groups may be unsorted by id, and may repeat.
fn is_valid(list: &[(Principal, u16)]) -> bool {
    let count = |tag: u16| {
        list.iter()
            .filter(|(principal, _)| principal.tag() == tag)
            .count()
    };
    let in_order = list.is_sorted_by_key(|(principal, _)| principal.tag());
    let named = count(0x02) + count(0x08) > 0;
    in_order
        && [0x01, 0x04, 0x20].map(count) == [1; 3]
        && (usize::from(named)..=1).contains(&count(0x10))
}

fn number(bytes: &[u8]) -> u32 {
    let low_first = bytes.iter().rev();
    low_first.fold(0, |number, byte| number << 8 | u32::from(*byte))
}

fn invalid(what: &str) -> FsError {
    FsError::Invalid(format!("an access-control list: {what}"))
}

/// Sets an ACL. An access ACL sets the mode, and is not stored if the mode expresses it fully.
pub fn set(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    kind: AclKind,
    value: &Bytes,
    kill_set_group: bool,
) -> Result<Attr, FsError> {
    let mut row = directory::inode(txn, inode)?;
    let Some(list) = List::parse(value)? else {
        return remove(txn, now, inode, kind);
    };
    if row.kind == FileKind::Symlink {
        return Err(FsError::Invalid(
            "a symbolic link cannot have an ACL".to_owned(),
        ));
    }
    let stored = match kind {
        AclKind::Default if !row.is_directory() => return Err(FsError::NoDefaultAcl),
        AclKind::Default => true,
        AclKind::Access => {
            row.mode = row.mode & !PERMISSIONS | list.mode();
            if kill_set_group {
                row.mode &= !SET_GROUP;
            }
            !list.is_mode()
        }
    };
    store(txn, inode, &mut row, kind, stored.then_some(&list))?;
    row.touch(txn.moment(now));
    txn.put(inode, &row);
    Ok(row.attr(inode))
}

/// Removes an ACL and leaves the mode unchanged. Removing an absent ACL is a no-op.
pub fn remove(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    kind: AclKind,
) -> Result<Attr, FsError> {
    let mut row = directory::inode(txn, inode)?;
    if row.acls.has(kind) {
        store(txn, inode, &mut row, kind, None)?;
        row.touch(txn.moment(now));
        txn.put(inode, &row);
    }
    Ok(row.attr(inode))
}

/// Updates the access ACL to match the new mode. The caller writes the row.
pub fn chmod(txn: &mut Txn<'_>, inode: InodeId, row: &mut InodeRow) -> Result<(), FsError> {
    if !row.acls.access {
        return Ok(());
    }
    let list = of(txn, inode, AclKind::Access)?.with_mode(row.mode);
    store(txn, inode, row, AclKind::Access, Some(&list))
}

/// Applies the parent's default ACL to a new inode, or the caller's umask if there is none. On
/// entry the row holds the requested mode. The caller writes the row.
pub fn inherit(
    txn: &mut Txn<'_>,
    parent: (InodeId, &InodeRow),
    inode: InodeId,
    row: &mut InodeRow,
    caller: Caller,
) -> Result<(), FsError> {
    let (parent, above) = parent;
    // A symlink has all permission bits, and they are never checked.
    if row.kind == FileKind::Symlink {
        return Ok(());
    }
    if !above.acls.default {
        row.mode &= !(caller.umask & PERMISSIONS);
        return Ok(());
    }
    let default = of(txn, parent, AclKind::Default)?;
    if row.is_directory() {
        store(txn, inode, row, AclKind::Default, Some(&default))?;
    }
    let access = default.inherited(row.mode);
    row.mode = row.mode & !PERMISSIONS | access.mode();
    let stored = (!access.is_mode()).then_some(&access);
    store(txn, inode, row, AclKind::Access, stored)
}

/// Loads an ACL that the inode's flags declare present.
fn of(read: &impl Rows, inode: InodeId, kind: AclKind) -> Result<List, FsError> {
    let row = read.row::<XattrRow>((inode, kind.name()))?;
    let list = row.and_then(|row| List::parse(&row.0).ok().flatten());
    list.ok_or_else(|| {
        FsError::Contradictory(format!(
            "the {kind:?} ACL of inode {inode} is missing or invalid"
        ))
    })
}

fn store(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    kind: AclKind,
    list: Option<&List>,
) -> Result<(), FsError> {
    let (name, there) = (kind.name(), row.acls.has(kind));
    match list {
        Some(list) => xattr::put(txn, inode, row, name, &list.bytes(), there)?,
        None if there => xattr::drop(txn, inode, row, name),
        None => {}
    }
    row.acls.set(kind, list.is_some());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes of a list, valid or not.
    fn bytes_of(entries: &[(u16, u16, u32)]) -> Vec<u8> {
        let mut bytes = VERSION.to_le_bytes().to_vec();
        for (tag, rights, id) in entries {
            bytes.extend(tag.to_le_bytes());
            bytes.extend(rights.to_le_bytes());
            bytes.extend(id.to_le_bytes());
        }
        bytes
    }

    const OWNER: (u16, u16, u32) = (0x01, 6, NO_ID);
    const USER: (u16, u16, u32) = (0x02, 7, 1000);
    const GROUP: (u16, u16, u32) = (0x04, 4, NO_ID);
    const STAFF: (u16, u16, u32) = (0x08, 5, 50);
    const MASK: (u16, u16, u32) = (0x10, 6, NO_ID);
    const OTHERS: (u16, u16, u32) = (0x20, 1, NO_ID);

    fn list(entries: &[(u16, u16, u32)]) -> List {
        let parsed = List::parse(&bytes_of(entries));
        parsed.expect("is valid").expect("has entries")
    }

    #[test]
    fn an_acl_round_trips() {
        for entries in [
            &[OWNER, GROUP, OTHERS][..],
            &[OWNER, GROUP, MASK, OTHERS],
            &[OWNER, USER, USER, GROUP, STAFF, MASK, OTHERS],
        ] {
            assert_eq!(list(entries).bytes(), bytes_of(entries));
        }
        assert_eq!(List::parse(&[]), Ok(None));
        assert_eq!(List::parse(&bytes_of(&[])), Ok(None));
        // Ids of unnamed entries are ignored and re-encoded as the kernel does.
        let odd = [(0x01, 6, 7), GROUP, OTHERS];
        let plain = bytes_of(&[OWNER, GROUP, OTHERS]);
        assert_eq!(list(&odd).bytes(), plain);
    }

    #[test]
    fn invalid_acls_are_rejected() {
        let refused = |bytes: &[u8]| matches!(List::parse(bytes), Err(FsError::Invalid(_)));
        let valid = bytes_of(&[OWNER, USER, GROUP, MASK, OTHERS]);
        for cut in (1..valid.len()).filter(|cut| *cut != HEAD_BYTES) {
            assert!(refused(&valid[..cut]), "{cut} bytes");
        }
        for version in [0_u8, 1, 3] {
            let mut other = valid.clone();
            other[0] = version;
            assert!(refused(&other), "version {version}");
        }
        for entries in [
            &[OWNER, USER, GROUP, OTHERS][..],
            &[OWNER, GROUP, STAFF, OTHERS],
            &[GROUP, OTHERS],
            &[OWNER, OTHERS],
            &[OWNER, GROUP],
            &[OWNER, OWNER, GROUP, OTHERS],
            &[OWNER, GROUP, GROUP, OTHERS],
            &[OWNER, GROUP, OTHERS, OTHERS],
            &[OWNER, USER, GROUP, MASK, MASK, OTHERS],
            &[USER, OWNER, GROUP, MASK, OTHERS],
            &[OWNER, GROUP, USER, MASK, OTHERS],
            &[OWNER, STAFF, GROUP, MASK, OTHERS],
            &[OWNER, USER, GROUP, OTHERS, MASK],
            &[OWNER, (0x02, 7, NO_ID), GROUP, MASK, OTHERS],
            &[OWNER, GROUP, (0x08, 7, NO_ID), MASK, OTHERS],
            &[(0x01, 8, NO_ID), GROUP, OTHERS],
            &[OWNER, GROUP, (0x40, 1, NO_ID), OTHERS],
            &[OWNER, GROUP, (0, 1, NO_ID), OTHERS],
        ] {
            assert!(refused(&bytes_of(entries)), "{entries:?}");
        }
        let many = vec![USER; 507];
        let of = |users: &[(u16, u16, u32)]| {
            bytes_of(&[&[OWNER], users, &[GROUP, MASK, OTHERS]].concat())
        };
        assert!(List::parse(&of(&many)).is_ok_and(|list| list.is_some()));
        let more = vec![USER; 508];
        assert_eq!(
            List::parse(&of(&more)),
            Err(FsError::TooLong(ACL_BYTES_MAX))
        );
    }

    #[test]
    fn group_bits_map_to_the_mask_if_present() {
        let plain = list(&[OWNER, GROUP, OTHERS]);
        assert_eq!((plain.mode(), plain.is_mode()), (0o641, true));
        let masked = list(&[OWNER, USER, GROUP, MASK, OTHERS]);
        assert_eq!((masked.mode(), masked.is_mode()), (0o661, false));
        assert!(!list(&[OWNER, GROUP, MASK, OTHERS]).is_mode());
        let changed = masked.with_mode(0o2750);
        let mask = (0x10, 5, NO_ID);
        let wanted = [(0x01, 7, NO_ID), USER, GROUP, mask, (0x20, 0, NO_ID)];
        assert_eq!(changed.bytes(), bytes_of(&wanted));
        assert_eq!(plain.with_mode(0o170).mode(), 0o170);
    }

    #[test]
    fn an_inherited_acl_is_limited_to_the_requested_mode() {
        let masked = list(&[OWNER, USER, GROUP, MASK, OTHERS]);
        assert_eq!(masked.clone().inherited(0o666).mode(), 0o660);
        assert_eq!(masked.clone().inherited(0o640).mode(), 0o640);
        let made = masked.inherited(0o600);
        let mask = (0x10, 0, NO_ID);
        let wanted = [OWNER, USER, GROUP, mask, (0x20, 0, NO_ID)];
        assert_eq!(made.bytes(), bytes_of(&wanted));
    }
}
