//! open and close: tracks which sessions hold an inode open.
//!
//! An open inode outlives its last name (N5) and can be locked.

use crate::{
    blocks::{collect_garbage, truncate},
    locks,
    namespace::{directory, lookup},
    tables::{
        damage::Damage,
        rows::{InodeRow, OpenRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    session::acquire::Intent,
    time::Timestamp,
    view::View,
};

/// Records that a session holds an inode open. The caller writes the inode's row.
pub fn hold(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    row: &mut InodeRow,
) -> Result<(), Damage> {
    if !txn.has::<OpenRow>((session, inode))? {
        txn.insert((session, inode), &OpenRow::default());
        row.opens += 1;
    }
    Ok(())
}

/// Opens those of `inodes` that have a name, and returns them.
pub fn hold_all(
    txn: &mut Txn<'_>,
    session: SessionId,
    intent: Intent,
    inodes: &[InodeId],
) -> Result<Vec<InodeId>, FsError> {
    let mut held = Vec::new();
    for &inode in inodes {
        let Some(mut row) = txn.row::<InodeRow>(inode)?.filter(|row| row.links > 0) else {
            continue;
        };
        let deferring = intent == Intent::Change;
        match txn.row::<OpenRow>((session, inode))? {
            Some(open) if deferring => txn.put((session, inode), &OpenRow { deferring, ..open }),
            Some(_) => {}
            None => {
                txn.insert(
                    (session, inode),
                    &OpenRow {
                        deferring,
                        overtaken: false,
                    },
                );
                row.opens += 1;
                txn.put(inode, &row);
            }
        }
        held.push(inode);
    }
    Ok(held)
}

/// Sets or clears [`OpenRow::overtaken`]. Ignores a file that the session has closed.
pub fn set_overtaken(
    txn: &mut Txn<'_>,
    open: (SessionId, InodeId),
    overtaken: bool,
) -> Result<(), FsError> {
    if let Some(row) = txn.row::<OpenRow>(open)? {
        txn.put(open, &OpenRow { overtaken, ..row });
    }
    Ok(())
}

/// Opens an inode, truncates it to zero if `truncated`, and returns the resulting view.
pub fn open(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    inode: InodeId,
    truncated: bool,
    kill_privileges: bool,
) -> Result<View, FsError> {
    let mut row = directory::inode(txn, inode)?;
    hold(txn, session, inode, &mut row)?;
    if truncated {
        truncate::truncate(txn, now, inode, &mut row, 0)?;
    }
    if truncated || kill_privileges {
        truncate::drop_privileges(txn, inode, &mut row, kill_privileges)?;
        row.touch(txn.moment(now));
    }
    txn.put(inode, &row);
    lookup::view_of(txn, inode, &row, FileRange::default())
}

/// Closes inodes and releases the session's locks on them. An unlinked inode is removed at its last
/// close. Unknown inodes are skipped.
pub fn close(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    inodes: &[InodeId],
) -> Result<(), FsError> {
    for &inode in inodes {
        if !txn.has::<OpenRow>((session, inode))? {
            continue;
        }
        txn.delete::<OpenRow>((session, inode));
        locks::release(txn, session, inode)?;
        let Some(mut row) = txn.row::<InodeRow>(inode)? else {
            // The tables are inconsistent, but the session must still be able to end.
            continue;
        };
        row.opens = row.opens.saturating_sub(1);
        if row.links == 0 && row.opens == 0 {
            collect_garbage::drop_inode(txn, now, inode, row)?;
        } else {
            txn.put(inode, &row);
        }
    }
    Ok(())
}
