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
    attr::{Attr, MODE_MASK, SetAttr, SetTime},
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
    let new_owner = set.uid.is_some() || set.gid.is_some();
    // chown(2) clears the set-id bits for every caller. On a directory they mean something else.
    let kill = !row.is_directory() && (set.kill_privileges || new_owner);
    if kill || set.size.is_some() {
        truncate::drop_privileges(txn, inode, &mut row, kill)?;
    }
    row.uid = set.uid.unwrap_or(row.uid);
    row.gid = set.gid.unwrap_or(row.gid);
    if let Some(mode) = set.mode {
        row.mode = mode & MODE_MASK;
        acl::chmod(txn, inode, &mut row)?;
    }
    row.touch(txn.moment(now));
    let moment = |time: SetTime| match time {
        SetTime::Now => row.ctime,
        SetTime::At(moment) => moment,
    };
    let (atime, mtime) = (set.atime.map(moment), set.mtime.map(moment));
    row.atime = atime.unwrap_or(row.atime);
    row.mtime = mtime.unwrap_or(row.mtime);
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
