//! link, unlink and rmdir. The last name takes its inode along, unless that is open (N5).

use crate::{
    blocks::collect_garbage,
    namespace::directory,
    policy::inherit::inherit,
    quota::{
        account::{Growth, Shift},
        border,
    },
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

/// Gives `inode` another name, or its first one if it was created `unnamed`.
pub fn link(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    (parent, name): (InodeId, &Name),
    unnamed: bool,
) -> Result<Changed, FsError> {
    let mut row = directory::inode(txn, inode)?;
    let mut above = directory::growing(txn, parent)?;
    if row.is_directory() {
        return Err(FsError::NotPermitted);
    }
    // An inode that lost its last name cannot be linked again.
    if row.links == 0 && !unnamed {
        return Err(FsError::NotFound);
    }
    if directory::entry(txn, parent, name)?.is_some() {
        return Err(FsError::Exists);
    }
    directory::link_one(&mut row)?;
    let mut shift = Shift::default();
    border::linked(txn, &mut shift, (inode, &mut row), (parent, above.quota))?;
    inherit(txn, &mut shift, (inode, &mut row), &above)?;
    shift.book(txn, Growth::Limited)?;
    row.touch(txn.moment(now));
    directory::add(txn, parent, &mut above, name, inode, row.kind)?;
    above.modify(txn.moment(now));
    txn.put(inode, &row);
    txn.put(parent, &above);
    Ok(Changed::Made {
        attr: row.attr(inode),
        parent: above.attr(parent),
    })
}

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
