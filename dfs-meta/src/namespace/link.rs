//! link: creates a hard link to an inode.

use crate::{
    namespace::directory,
    policy::inherit::inherit,
    quota::{
        account::{Growth, Shift},
        border,
    },
    tables::txn::Txn,
};
use dfs_proto::{change::Changed, error::FsError, id::InodeId, name::Name, time::Timestamp};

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
