//! Propagates quotas and replication policies down directory trees in bounded steps.

use super::{
    blocks,
    inherit::{inherit, inherit_exclusion},
};
use crate::{
    quota::{
        account::{self, Growth, Shift},
        count, defaults,
    },
    tables::{
        key::{Key, KeyRange, all},
        rows::{InodeRow, ListingRow, QuotaRow, UncountedRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{error::FsError, id::InodeId, view::Cookie};

/// Propagates quota and policy to at most `budget` entries or extents. Returns the remaining
/// budget.
pub fn step(txn: &mut Txn<'_>, budget: u32) -> Result<u32, FsError> {
    let mut left = budget;
    while left > 0 {
        let next = txn.page(
            all::uncounted().prefix(),
            1,
            |key, row: UncountedRow| match key {
                Key::Uncounted(inode) => (inode, row),
                _ => unreachable!("the range is of uncounted inodes"),
            },
        )?;
        let Some((inode, UncountedRow { after, policy })) = next.first().copied() else {
            return Ok(blocks::judge(txn, left)?);
        };
        let Some(row) = txn.row::<InodeRow>(inode)? else {
            // An inconsistent row must not block propagation to other inodes.
            txn.delete::<UncountedRow>(inode);
            left = left.saturating_sub(1);
            continue;
        };
        let limit = usize::try_from(left).expect("32 bits");
        let mut shift = Shift::default();
        let (scanned, more) = match row.is_directory() {
            true => entries(txn, &mut shift, (inode, &row), (after, policy), limit)?,
            false => blocks::propagate(txn, (inode, &row), after, limit)?,
        };
        match more {
            Some(after) => txn.put(inode, &UncountedRow { after, policy }),
            None => {
                txn.delete::<UncountedRow>(inode);
                shift.take(txn, row.quota, count::UNCOUNTED)?;
            }
        }
        shift.book(txn, Growth::Counted)?;
        // Charge at least one unit, even if there was nothing to scan.
        let spent = u32::try_from(scanned).expect("within the budget").max(1);
        left = left.saturating_sub(spent);
    }
    Ok(0)
}

/// Propagates to a directory's entries after a cookie. Returns their number and, if more may
/// remain, the cookie to resume after.
fn entries(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (directory, row): (InodeId, &InodeRow),
    (after, policy): (Cookie, bool),
    limit: usize,
) -> Result<(usize, Option<Cookie>), FsError> {
    let from = Key::Listing {
        parent: directory,
        cookie: after,
    };
    let range = KeyRange::after(all::listing(directory), from);
    let page = txn.page(range, limit, |key, row: ListingRow| match key {
        Key::Listing { cookie, .. } => (cookie, row.inode),
        _ => unreachable!("the range is of one listing"),
    })?;
    for (_, inode) in &page {
        follow(txn, shift, *inode, row, policy)?;
    }
    let last = page.last().map(|(cookie, _)| *cookie);
    Ok((page.len(), last.filter(|_| page.len() == limit)))
}

/// Gives an entry its directory's quota and policy. A file with several links inherits the policy
/// only if that has changed.
fn follow(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    inode: InodeId,
    above: &InodeRow,
    policy: bool,
) -> Result<(), FsError> {
    let Some(mut row) = txn.row::<InodeRow>(inode)? else {
        // A dangling entry must not block propagation.
        return Ok(());
    };
    // Leave broken quota chains to the audit.
    if !account::leads_up(txn, above.quota)? || !account::leads_up(txn, row.quota)? {
        return Ok(());
    }
    let was = (row.quota, row.policy, row.exclusion);
    if row.quota == Some(inode) {
        // The entry has its own quota. If it cannot be nested yet, the directory will be recounted.
        if let Some(own) = txn.row::<QuotaRow>(inode)? {
            count::put_below(txn, shift, inode, own, above.quota)?;
        }
    } else if row.quota != above.quota {
        count::recount(txn, shift, (inode, &mut row), above.quota)?;
    }
    defaults::follow(txn, shift, (inode, &mut row))?;
    if policy || row.is_directory() || row.links == 1 {
        inherit(txn, shift, (inode, &mut row), above)?;
    } else {
        inherit_exclusion(txn, shift, (inode, &mut row), above)?;
    }
    if was != (row.quota, row.policy, row.exclusion) {
        txn.put(inode, &row);
    }
    Ok(())
}
