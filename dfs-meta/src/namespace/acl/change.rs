//! Sets, removes and inherits ACLs, and updates them on chmod.
//!
//! The ACL, the mode and the inode's ACL flags always change together.

use super::list::{List, PERMISSIONS};
use crate::{
    namespace::{directory, xattr},
    tables::{
        rows::{InodeRow, XattrRow},
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::{AclKind, Attr, FileKind, SET_GROUP},
    change::Caller,
    error::FsError,
    id::InodeId,
    time::Timestamp,
};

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
