//! Sets, changes and removes a directory's quota.

use super::{
    account::{self, Growth, Shift},
    count,
};
use crate::tables::{
    damage::Damage,
    rows::{InodeRow, QuotaRow, VolumeRow},
    txn::{Rows, Txn},
};
use dfs_proto::{error::FsError, id::InodeId, view::Limits};

/// Maximum nesting of quotas, checked when one is set or moved. Each level costs one row update per
/// change below it.
pub const ABOVE_MAX: usize = 8;

/// Rejects nesting a quota under `above` if that exceeds the maximum depth.
pub fn check_depth(read: &impl Rows, above: Option<InodeId>) -> Result<(), FsError> {
    match account::chain(read, above)?.len() < ABOVE_MAX {
        true => Ok(()),
        false => Err(FsError::Invalid(format!(
            "at most {ABOVE_MAX} quotas may be above a directory; remove one of them"
        ))),
    }
}

/// Sets a directory's quota or changes its limits. Existing content is counted in steps.
pub fn set(txn: &mut Txn<'_>, directory: InodeId, limits: Limits) -> Result<(), FsError> {
    let row = txn.row::<InodeRow>(directory)?;
    let Some(mut row) = row.filter(|row| row.links > 0) else {
        return Err(FsError::Stale(directory));
    };
    if !row.is_directory() {
        return Err(FsError::NotDirectory);
    }
    let known = txn.row::<QuotaRow>(directory)?;
    if let Some(mut quota) = known.filter(|quota| !quota.removed) {
        quota.limits = limits;
        txn.put(directory, &quota);
        return Ok(());
    }
    if known.is_none() && row.quota == Some(directory) {
        // The quota row was lost; recreate it under the parent's quota. The content already points
        // at it, and the audit will fix the sum.
        row.quota = match directory {
            InodeId::ROOT => None,
            _ => txn
                .row::<InodeRow>(row.parent)?
                .and_then(|above| above.quota),
        };
    }
    check_depth(txn, row.quota)?;
    let mut shift = Shift::default();
    if !attach(txn, &mut shift, (directory, &mut row), limits)? {
        return Err(FsError::Unavailable(
            "this directory's previous quota is still being removed; retry later".to_owned(),
        ));
    }
    txn.put(directory, &row);
    shift.book(txn, Growth::Counted)
}

/// Removes a directory's quota.
pub fn remove(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), FsError> {
    let quota = txn.row::<QuotaRow>(directory)?;
    let row = txn.row::<InodeRow>(directory)?;
    let (Some(quota), Some(mut row)) = (quota.filter(|quota| !quota.removed), row) else {
        return Err(FsError::Invalid(
            "it has no quota of its own; `dfs quota list` shows which directories have".to_owned(),
        ));
    };
    let mut shift = Shift::default();
    detach(txn, &mut shift, (directory, &mut row), quota)?;
    txn.put(directory, &row);
    shift.book(txn, Growth::Counted)
}

/// Gives a new directory a quota without limits. The caller writes its row.
pub fn mark(txn: &mut Txn<'_>, directory: (InodeId, &mut InodeRow)) -> Result<(), FsError> {
    let mut shift = Shift::default();
    attach(txn, &mut shift, directory, Limits::default())?;
    shift.book(txn, Growth::Counted)
}

/// Gives a quota to a directory without one. The caller writes its row and books the shift.
///
/// Returns `false` and changes nothing while the directory still counts below its own previous quota.
pub(super) fn attach(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (directory, row): (InodeId, &mut InodeRow),
    limits: Limits,
) -> Result<bool, Damage> {
    let above = row.quota;
    let mut quota = txn.row::<QuotaRow>(directory)?.unwrap_or(QuotaRow {
        above,
        ..QuotaRow::default()
    });
    (quota.limits, quota.removed) = (limits, false);
    // A previously removed quota may still have usage.
    if !count::put_below(txn, shift, directory, quota, above)? {
        return Ok(false);
    }
    txn.put(directory, &QuotaRow { above, ..quota });
    count::recount(txn, shift, (directory, row), Some(directory))?;
    Ok(true)
}

/// The reverse of [`attach`]. A volume only loses its limits, because its quota marks its inodes.
pub(super) fn detach(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (directory, row): (InodeId, &mut InodeRow),
    mut quota: QuotaRow,
) -> Result<(), Damage> {
    (quota.limits, quota.removed) = (Limits::default(), !txn.has::<VolumeRow>(directory)?);
    txn.put(directory, &quota);
    match quota.removed {
        true => count::recount(txn, shift, (directory, row), quota.above),
        false => Ok(()),
    }
}
