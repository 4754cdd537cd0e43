//! unlink and rmdir: remove a name, and with the last name the inode unless it is open (N5).

use crate::{
    blocks::collect_garbage,
    namespace::directory,
    tables::{
        rows::{DirentRow, InodeRow},
        txn::Txn,
        version::End,
    },
};
use dfs_proto::{
    attr::Attr,
    change::{Changed, Remover},
    error::FsError,
    id::InodeId,
    name::Name,
    time::Timestamp,
};

/// Removes the name of a non-directory.
pub fn unlink(
    txn: &mut Txn<'_>,
    now: Timestamp,
    parent: InodeId,
    name: &Name,
) -> Result<Changed, FsError> {
    unlink_by(txn, now, parent, name, None)
}

/// Like [`unlink`], and records the command.
pub fn unlink_by(
    txn: &mut Txn<'_>,
    now: Timestamp,
    parent: InodeId,
    name: &Name,
    remover: Option<&Remover>,
) -> Result<Changed, FsError> {
    let mut above = directory::directory(txn, parent)?;
    let (dirent, row) = directory::named(txn, parent, name)?;
    if row.is_directory() {
        return Err(FsError::IsDirectory);
    }
    let (end, since) = (
        End::removed(remover),
        txn.since::<DirentRow>((parent, name))?,
    );
    directory::remove(txn, parent, &mut above, name, dirent.cookie, &end);
    above.modify(txn.moment(now));
    txn.put(parent, &above);
    let attr = drop_link(txn, now, dirent.inode, row)?;
    txn.note_end(&attr, (parent, since), &end)?;
    Ok(Changed::Removed {
        attr,
        parent: above.attr(parent),
    })
}

/// Removes an empty directory.
pub fn rmdir(
    txn: &mut Txn<'_>,
    now: Timestamp,
    parent: InodeId,
    name: &Name,
    remover: Option<&Remover>,
) -> Result<Changed, FsError> {
    let mut above = directory::directory(txn, parent)?;
    let (dirent, row) = directory::named(txn, parent, name)?;
    if !row.is_directory() {
        return Err(FsError::NotDirectory);
    }
    if directory::has_entries(txn, dirent.inode, &row)? {
        return Err(FsError::NotEmpty);
    }
    let (end, since) = (
        End::removed(remover),
        txn.since::<DirentRow>((parent, name))?,
    );
    directory::remove(txn, parent, &mut above, name, dirent.cookie, &end);
    above.links = above.links.saturating_sub(1);
    above.modify(txn.moment(now));
    txn.put(parent, &above);
    let attr = drop_directory(txn, now, dirent.inode, row)?;
    txn.note_end(&attr, (parent, since), &end)?;
    Ok(Changed::Removed {
        attr,
        parent: above.attr(parent),
    })
}

/// Decrements the link count of an inode whose entry was removed. Returns its new attributes.
pub fn drop_link(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    mut row: InodeRow,
) -> Result<Attr, FsError> {
    row.links = row.links.saturating_sub(1);
    row.touch(txn.moment(now));
    put_or_drop(txn, now, inode, row)
}

/// Clears the link count of an empty directory whose entry was removed. Returns its new attributes.
pub fn drop_directory(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    mut row: InodeRow,
) -> Result<Attr, FsError> {
    row.links = 0;
    row.touch(txn.moment(now));
    put_or_drop(txn, now, inode, row)
}

fn put_or_drop(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    row: InodeRow,
) -> Result<Attr, FsError> {
    let attr = row.attr(inode);
    if row.links == 0 && row.opens == 0 {
        collect_garbage::drop_inode(txn, now, inode, row)?;
    } else {
        txn.put(inode, &row);
    }
    Ok(attr)
}
