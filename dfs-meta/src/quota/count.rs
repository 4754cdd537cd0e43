//! Moves inodes between quotas: one inode at once, a directory's content by queued propagation.

use super::account::{self, Growth, Shift};
use crate::tables::{
    damage::Damage,
    level::{self, Level},
    rows::{Counted, InodeRow, QuotaRow, QuotaRuleRow, UncountedRow},
    txn::{Rows, Txn},
};
use dfs_proto::{error::FsError, id::InodeId};

/// The usage delta of one inode that awaits propagation.
pub const UNCOUNTED: Counted = Counted {
    inodes: 0,
    bytes: 0,
    uncounted: 1,
};

/// Charges an inode to `quota` and queues a directory's entries for propagation. The caller writes
/// its row and books the shift.
pub fn recount(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
    quota: Option<InodeId>,
) -> Result<(), Damage> {
    let mut what = account::one(row.stored.saturating_add(account::charge(txn, inode)?));
    if txn.has::<UncountedRow>(inode)? {
        what.uncounted = 1;
    }
    shift.take(txn, row.quota, what)?;
    shift.add(txn, quota, what)?;
    if row.is_directory() && row.size > 0 {
        again(txn, shift, inode, quota, false)?;
    }
    row.quota = quota;
    Ok(())
}

/// Restarts propagation for an inode charged to `quota`; earlier progress reflects its old state.
/// With `policy`, a policy change is propagated too.
pub fn again(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    inode: InodeId,
    quota: Option<InodeId>,
    policy: bool,
) -> Result<(), Damage> {
    let before = txn.row::<UncountedRow>(inode)?;
    if before.is_none() {
        shift.add(txn, quota, UNCOUNTED)?;
    }
    let row = UncountedRow {
        after: 0,
        policy: policy || before.is_some_and(|before| before.policy),
    };
    txn.put(inode, &row);
    Ok(())
}

/// Nests a directory's quota under `above`, and moves its usage there from the previous enclosing
/// quota.
///
/// Returns `false` and changes nothing if that would create a cycle. This can happen while
/// uncounted directories still point at their former quota.
pub fn put_below(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    directory: InodeId,
    mut quota: QuotaRow,
    above: Option<InodeId>,
) -> Result<bool, Damage> {
    if quota.above == above {
        return Ok(true);
    }
    if account::chain(txn, above)?.contains(&directory) {
        return Ok(false);
    }
    let counted = shift.then(directory, quota.counted);
    shift.take(txn, quota.above, counted)?;
    shift.add(txn, above, counted)?;
    quota.above = above;
    txn.put(directory, &quota);
    Ok(true)
}

/// Cancels pending propagation for a deleted inode.
pub fn forget(txn: &mut Txn<'_>, inode: InodeId, quota: Option<InodeId>) -> Result<(), FsError> {
    if txn.has::<UncountedRow>(inode)? {
        txn.delete::<UncountedRow>(inode);
        let mut shift = Shift::default();
        shift.take(txn, quota, UNCOUNTED)?;
        shift.book(txn, Growth::Counted)?;
    }
    Ok(())
}

/// Marks the quota of a deleted directory as removed, and saves its limits for an undo.
pub fn forget_quota(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), FsError> {
    if let Some(mut row) = txn.row::<QuotaRow>(directory)? {
        if !row.removed && level::has(txn, Level::QUOTA_RULES)? {
            let mut rule = txn.row::<QuotaRuleRow>(directory)?.unwrap_or_default();
            rule.former = Some(row.limits);
            txn.put(directory, &rule);
        }
        row.removed = true;
        row.limits = dfs_proto::view::Limits::default();
        txn.put(directory, &row);
    }
    Ok(())
}
