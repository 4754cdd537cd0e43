//! Sets, changes and removes a directory's replication policy.

use super::inherit;
use crate::{
    quota::{
        account::{self, Growth, Shift},
        count, defaults,
    },
    tables::{
        level::{self, Level},
        rows::{ColdRow, FormerPolicyRow, InodeRow, PolicyRow, QuotaRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    block::{COPIES_MAX, Copies},
    error::FsError,
    id::InodeId,
};

/// Sets a directory's policy. It propagates to existing content in steps.
pub fn set(txn: &mut Txn<'_>, directory: InodeId, copies: Copies) -> Result<(), FsError> {
    check(copies)?;
    let row = directory_row(txn, directory)?;
    txn.put(directory, &PolicyRow { copies });
    put_under(txn, directory, row, Some(copies))
}

/// Removes a directory's own policy, so that it inherits its parent's again.
pub fn remove(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), FsError> {
    let row = directory_row(txn, directory)?;
    if !txn.has::<PolicyRow>(directory)? {
        return Err(FsError::Invalid(
            "it has no policy of its own; `dfs policy list` shows which directories have"
                .to_owned(),
        ));
    }
    txn.delete::<PolicyRow>(directory);
    let above = match directory {
        InodeId::ROOT => None,
        _ => txn.row::<InodeRow>(row.parent)?,
    };
    put_under(txn, directory, row, above.and_then(|above| above.policy))
}

/// Recomputes a directory's effective quota and policy from its own settings and its parent. Does
/// nothing if a quota chain is broken.
pub fn settle(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), FsError> {
    let row = txn.row::<InodeRow>(directory)?;
    let Some(mut row) = row.filter(|row| row.is_directory() && row.links > 0) else {
        return Ok(());
    };
    let above = match directory {
        InodeId::ROOT => None,
        _ => txn.row::<InodeRow>(row.parent)?,
    };
    let above = above.map_or((None, None), |above| (above.quota, above.policy));
    let own = txn.row::<QuotaRow>(directory)?.filter(|own| !own.removed);
    for quota in [row.quota, above.0, own.and_then(|own| own.above)] {
        if !account::leads_up(txn, quota)? {
            return Ok(());
        }
    }
    let mut shift = Shift::default();
    let quota = own.map_or(above.0, |_| Some(directory));
    if row.quota != quota {
        count::recount(txn, &mut shift, (directory, &mut row), quota)?;
    }
    if let Some(own) = own {
        count::put_below(txn, &mut shift, directory, own, above.0)?;
    }
    defaults::follow(txn, &mut shift, (directory, &mut row))?;
    let policy = txn.row::<PolicyRow>(directory)?;
    let policy = policy.map_or(above.1, |own| Some(own.copies));
    inherit::put_under(txn, &mut shift, (directory, &mut row), policy)?;
    txn.put(directory, &row);
    shift.book(txn, Growth::Counted)
}

/// Deletes the policy of a deleted directory, and saves it for an undo.
pub fn forget(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), FsError> {
    if let Some(PolicyRow { copies }) = txn.row(directory)? {
        txn.delete::<PolicyRow>(directory);
        if level::has(txn, Level::RETURNING_POLICIES)? {
            txn.put(directory, &FormerPolicyRow(copies));
        }
    }
    Ok(())
}

/// Gives a restored, still empty directory the copies and the cold rule of its `source`. The caller writes its row.
///
/// An exclusion from snapshots does not return, so that the restored files have a past again.
pub fn restore(
    txn: &mut Txn<'_>,
    source: InodeId,
    (inode, row): (InodeId, &mut InodeRow),
) -> Result<(), FsError> {
    if !level::has(txn, Level::RETURNING_POLICIES)? {
        return Ok(());
    }
    let present = txn.row::<PolicyRow>(source)?.map(|own| own.copies);
    let former = txn.row::<FormerPolicyRow>(source)?.map(|own| own.0);
    if let Some(copies) = present.or(former) {
        txn.put(inode, &PolicyRow { copies });
        row.policy = Some(copies);
    }
    // The rule moves instead of doubling, because their number is bounded.
    let is_removed = txn
        .row::<InodeRow>(source)?
        .is_none_or(|row| row.links == 0);
    if let Some(mut cold) = txn.row::<ColdRow>(())?.filter(|_| is_removed)
        && let Some(rule) = cold.rules.remove(&source)
    {
        cold.rules.insert(inode, rule);
        txn.put((), &cold);
    }
    Ok(())
}

fn check(copies: Copies) -> Result<(), FsError> {
    let Copies { wanted, least } = copies;
    match () {
        () if !(1..=COPIES_MAX).contains(&wanted) => Err(FsError::Invalid(format!(
            "{wanted} copies: from 1 to {COPIES_MAX} can be asked for"
        ))),
        () if !(1..=wanted).contains(&least) => Err(FsError::Invalid(format!(
            "at least {least} of {wanted} copies: that must be from 1 to {wanted}"
        ))),
        () => Ok(()),
    }
}

pub(super) fn directory_row(txn: &Txn<'_>, directory: InodeId) -> Result<InodeRow, FsError> {
    let row = txn.row::<InodeRow>(directory)?;
    match row.filter(|row| row.links > 0) {
        None => Err(FsError::Stale(directory)),
        Some(row) if !row.is_directory() => Err(FsError::NotDirectory),
        Some(row) => Ok(row),
    }
}

fn put_under(
    txn: &mut Txn<'_>,
    directory: InodeId,
    mut row: InodeRow,
    policy: Option<Copies>,
) -> Result<(), FsError> {
    let mut shift = Shift::default();
    inherit::put_under(txn, &mut shift, (directory, &mut row), policy)?;
    txn.put(directory, &row);
    shift.book(txn, Growth::Counted)
}
