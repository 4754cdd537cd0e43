//! Quota accounting: applies usage changes to nested quotas and enforces their limits.
//!
//! A change that adds no usage is always allowed, even if the quota is already exceeded.

use crate::tables::{
    damage::Damage,
    rows::{ChargeRow, Counted, QuotaRow},
    txn::{Rows, Txn},
};
use dfs_proto::{error::FsError, id::InodeId};
use std::collections::BTreeMap;

/// Returns `quota` and its enclosing quotas, nearest first.
pub fn chain(read: &impl Rows, quota: Option<InodeId>) -> Result<Vec<InodeId>, Damage> {
    match upwards(read, quota)? {
        (chain, None) => Ok(chain),
        (_, Some(at)) => Err(Damage::Contradiction(format!(
            "the quota chain from {quota:?} is broken at directory {at}"
        ))),
    }
}

/// Whether the chain of enclosing quotas is intact.
pub fn leads_up(read: &impl Rows, quota: Option<InodeId>) -> Result<bool, Damage> {
    Ok(upwards(read, quota)?.1.is_none())
}

/// Whether `quota` is `outer` or nested in it.
pub fn is_within(read: &impl Rows, quota: Option<InodeId>, outer: InodeId) -> Result<bool, Damage> {
    Ok(quota == Some(outer) || upwards(read, quota)?.0.contains(&outer))
}

/// Returns the intact part of a quota chain, and the missing or repeated quota that breaks it.
pub(crate) fn upwards(
    read: &impl Rows,
    quota: Option<InodeId>,
) -> Result<(Vec<InodeId>, Option<InodeId>), Damage> {
    let mut chain = Vec::new();
    let mut next = quota;
    while let Some(at) = next {
        let row = read.row::<QuotaRow>(at)?;
        let Some(row) = row.filter(|_| !chain.contains(&at)) else {
            return Ok((chain, Some(at)));
        };
        chain.push(at);
        next = row.above;
    }
    Ok((chain, None))
}

/// Whether limits are enforced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Growth {
    /// Growth beyond a limit is rejected.
    Limited,
    /// Usage is recorded regardless of limits.
    Counted,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Delta {
    inodes: i128,
    bytes: i128,
    uncounted: i128,
}

/// A batch of usage changes, netted per quota: usage that leaves and re-enters cancels out.
#[derive(Debug, Default)]
pub struct Shift(BTreeMap<InodeId, Delta>);

impl Shift {
    /// Adds usage to `quota` and its enclosing quotas.
    pub fn add(
        &mut self,
        read: &impl Rows,
        quota: Option<InodeId>,
        what: Counted,
    ) -> Result<(), Damage> {
        self.change(chain(read, quota)?, what, 1);
        Ok(())
    }

    /// Subtracts usage from `quota` and its enclosing quotas. Tolerates a broken chain, so that
    /// deletion always works.
    pub fn take(
        &mut self,
        read: &impl Rows,
        quota: Option<InodeId>,
        what: Counted,
    ) -> Result<(), Damage> {
        let (chain, _) = upwards(read, quota)?;
        self.change(chain, what, -1);
        Ok(())
    }

    fn change(&mut self, chain: Vec<InodeId>, what: Counted, sign: i128) {
        for at in chain {
            let delta = self.0.entry(at).or_default();
            delta.inodes += sign * i128::from(what.inodes);
            delta.bytes += sign * i128::from(what.bytes);
            delta.uncounted += sign * i128::from(what.uncounted);
        }
    }

    /// Returns a quota's usage once this shift is booked.
    pub fn then(&self, quota: InodeId, now: Counted) -> Counted {
        let delta = self.0.get(&quota).copied().unwrap_or_default();
        Counted {
            inodes: sum(now.inodes, delta.inodes),
            bytes: sum(now.bytes, delta.bytes),
            uncounted: sum(now.uncounted, delta.uncounted),
        }
    }

    /// Writes the changes to the quota rows. A removed quota is deleted when its usage reaches
    /// zero.
    pub fn book(self, txn: &mut Txn<'_>, growth: Growth) -> Result<(), FsError> {
        for (directory, delta) in &self.0 {
            if *delta == Delta::default() {
                continue;
            }
            let Some(mut row) = txn.row::<QuotaRow>(*directory)? else {
                return Err(FsError::Contradictory(format!(
                    "directory {directory} has no quota, but usage is charged to it"
                )));
            };
            let counted = self.then(*directory, row.counted);
            if growth == Growth::Limited {
                allowed(*directory, &row, *delta, counted)?;
            }
            row.counted = counted;
            if row.removed && counted == Counted::default() {
                txn.delete::<QuotaRow>(*directory);
            } else {
                txn.put(*directory, &row);
            }
        }
        Ok(())
    }
}

fn sum(now: u64, delta: i128) -> u64 {
    let sum = i128::from(now) + delta;
    u64::try_from(sum.max(0)).unwrap_or(u64::MAX)
}

fn allowed(
    directory: InodeId,
    row: &QuotaRow,
    delta: Delta,
    counted: Counted,
) -> Result<(), FsError> {
    match (row.limits.inodes, row.limits.bytes) {
        (Some(limit), _) if delta.inodes > 0 && counted.inodes > limit => {
            Err(FsError::QuotaOfInodes { directory, limit })
        }
        (_, Some(limit)) if delta.bytes > 0 && counted.bytes > limit => {
            Err(FsError::QuotaOfBytes { directory, limit })
        }
        _ => Ok(()),
    }
}

/// The usage of one inode with `stored` bytes.
pub fn one(stored: u64) -> Counted {
    Counted {
        inodes: 1,
        bytes: stored,
        uncounted: 0,
    }
}

/// Charges a new inode to `quota`.
pub fn made(
    txn: &mut Txn<'_>,
    quota: Option<InodeId>,
    stored: u64,
    growth: Growth,
) -> Result<(), FsError> {
    if quota.is_none() {
        return Ok(());
    }
    let mut shift = Shift::default();
    shift.add(txn, quota, one(stored))?;
    shift.book(txn, growth)
}

/// Updates `quota` after an inode's stored bytes changed from `from` to `to`.
pub fn resized(
    txn: &mut Txn<'_>,
    quota: Option<InodeId>,
    from: u64,
    to: u64,
    growth: Growth,
) -> Result<(), FsError> {
    if quota.is_none() || from == to {
        return Ok(());
    }
    let bytes = |bytes| Counted {
        bytes,
        ..Counted::default()
    };
    let mut shift = Shift::default();
    match to > from {
        true => shift.add(txn, quota, bytes(to - from))?,
        false => shift.take(txn, quota, bytes(from - to))?,
    }
    shift.book(txn, growth)
}

/// The bytes that an inode's extended attributes add to its quota.
pub fn charge(read: &impl Rows, inode: InodeId) -> Result<u64, Damage> {
    Ok(read.row::<ChargeRow>(inode)?.map_or(0, |row| row.0))
}

/// Replaces the [`charge`] of an inode that counts in `quota`.
pub fn set_charge(
    txn: &mut Txn<'_>,
    (inode, quota): (InodeId, Option<InodeId>),
    bytes: u64,
    growth: Growth,
) -> Result<(), FsError> {
    let before = charge(txn, inode)?;
    match bytes {
        _ if bytes == before => {}
        0 => txn.delete::<ChargeRow>(inode),
        _ => txn.put(inode, &ChargeRow(bytes)),
    }
    resized(txn, quota, before, bytes, growth)
}

/// Releases a deleted inode's usage from `quota`.
pub fn dropped(txn: &mut Txn<'_>, quota: Option<InodeId>, stored: u64) -> Result<(), FsError> {
    if quota.is_none() {
        return Ok(());
    }
    let mut shift = Shift::default();
    shift.take(txn, quota, one(stored))?;
    shift.book(txn, Growth::Counted)
}
