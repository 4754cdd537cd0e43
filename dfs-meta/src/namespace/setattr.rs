//! Atomic setattr (chmod, chown, utimens, truncate) and batched access time updates.

use crate::{
    blocks::truncate,
    namespace::{acl, directory},
    tables::{
        rows::InodeRow,
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::{Attr, SetAttr},
    change::Access,
    error::FsError,
    id::InodeId,
    time::Timestamp,
};

/// Sets attributes and returns the result. Even an empty request updates the change time, as
/// chown(2) with -1 and -1 requires.
pub fn setattr(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    set: &SetAttr,
) -> Result<Attr, FsError> {
    let mut row = directory::inode(txn, inode)?;
    if let Some(size) = set.size {
        truncate::truncate(txn, now, inode, &mut row, size)?;
    }
    let kill = set.kills_privileges(row.kind);
    if kill || set.size.is_some() {
        truncate::drop_privileges(txn, inode, &mut row, kill)?;
    }
    row.touch(txn.moment(now));
    let mut attr = row.attr(inode);
    set.apply(&mut attr);
    (row.uid, row.gid, row.mode) = (attr.uid, attr.gid, attr.mode);
    (row.atime, row.mtime) = (attr.atime, attr.mtime);
    if set.mode.is_some() {
        acl::chmod(txn, inode, &mut row)?;
    }
    txn.put(inode, &row);
    Ok(row.attr(inode))
}

/// Advances access times. An update applies only if the change time is the same as at the read, so
/// an access time set since then is preserved.
pub fn access(txn: &mut Txn<'_>, now: Timestamp, accesses: &[Access]) -> Result<(), FsError> {
    for access in accesses {
        let Some(mut row) = txn.row::<InodeRow>(access.inode)? else {
            continue;
        };
        // The client's estimate of the master's time may be ahead.
        let atime = access.atime.min(now.max(row.ctime));
        if row.ctime == access.ctime && row.atime < atime {
            row.atime = atime;
            txn.put(access.inode, &row);
        }
    }
    Ok(())
}
