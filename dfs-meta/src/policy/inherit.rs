//! Propagates quotas, replication policies and exclusions down directory trees, in bounded steps.

use super::blocks;
use crate::{
    quota::{
        account::{self, Growth, Shift},
        count, defaults,
    },
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        rows::{Exclusion, InodeRow, ListingRow, PolicyRow, QuotaRow, UncountedRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{block::Copies, error::FsError, id::InodeId, view::Cookie};

/// Gives an inode the policies of the directory `above`, unless it has its own. The caller writes its
/// row and books the shift.
pub fn inherit(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
    above: &InodeRow,
) -> Result<(), Damage> {
    inherit_exclusion(txn, shift, (inode, row), above)?;
    let policy = above.policy;
    let own = row.policy != policy && row.is_directory() && txn.has::<PolicyRow>(inode)?;
    match own {
        true => Ok(()),
        false => put_under(txn, shift, (inode, row), policy),
    }
}

/// Sets an inode's effective policy and queues its entries or blocks for propagation. The caller
/// writes its row and books the shift.
pub fn put_under(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
    policy: Option<Copies>,
) -> Result<(), Damage> {
    if row.policy == policy {
        return Ok(());
    }
    row.policy = policy;
    let has_more = match row.is_directory() {
        true => row.size > 0,
        false => row.extents > 0,
    };
    match has_more {
        true => count::again(txn, shift, inode, row.quota, true),
        false => Ok(()),
    }
}

/// Gives an inode the exclusion of the directory `above`. A file with several names never gains one,
/// because another name may need its past. The caller writes the row and books the shift.
fn inherit_exclusion(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
    above: &InodeRow,
) -> Result<(), Damage> {
    let exclusion = above.exclusion.passed_on();
    let is_shared = !row.is_directory() && row.links > 1 && exclusion != Exclusion::None;
    match row.exclusion == Exclusion::Own || is_shared {
        true => Ok(()),
        false => put_exclusion(txn, shift, (inode, row), exclusion),
    }
}

/// Sets an inode's exclusion, and queues a directory's entries for propagation.
pub(super) fn put_exclusion(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
    exclusion: Exclusion,
) -> Result<(), Damage> {
    let before = std::mem::replace(&mut row.exclusion, exclusion);
    match before.passed_on() != exclusion.passed_on() && row.is_directory() && row.size > 0 {
        true => count::again(txn, shift, inode, row.quota, false),
        false => Ok(()),
    }
}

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
