//! Audits open handles, file system totals, quotas and policies.

use super::{
    fix::{Fix, off},
    pass::{Ended, Pass},
};
use crate::{
    policy,
    quota::{account, defaults},
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{
            Counted, InodeRow, ListingRow, OpenRow, PolicyRow, QuotaRow, QuotaRuleRow, SessionRow,
            TotalsRow, UncountedRow,
        },
        txn::Rows,
    },
};
use dfs_proto::{attr::FileKind, id::InodeId};
use std::collections::{BTreeMap, BTreeSet};

/// Sums collected during the pass. Handles and quotas are few enough to fit in memory.
#[derive(Default)]
pub(super) struct Seen {
    opens: BTreeMap<InodeId, u32>,
    is_counting: bool,
    /// Usage by the quota that each inode references directly.
    quotas: BTreeMap<InodeId, Counted>,
    totals: TotalsRow,
    pub(super) blocks: u64,
}

impl Seen {
    pub(super) fn load<R: Rows>(pass: &mut Pass<'_, R>) -> Result<Seen, Ended> {
        let mut seen = Seen::default();
        pass.each(all::every_open(), |pass, key, _: OpenRow| {
            if let Key::Open { session, inode } = key {
                *seen.opens.entry(inode).or_default() += 1;
                let goes = Fix::Open { session, inode };
                if !pass.read.has::<InodeRow>(inode)? {
                    let what = format!("inode {inode} is open but does not exist");
                    pass.faults.add(what, Some(goes.clone()));
                }
                if !pass.read.has::<SessionRow>(session)? {
                    let what = format!("session {session} holds inode {inode} but does not exist");
                    pass.faults.add(what, Some(goes));
                }
            }
            Ok(())
        })?;
        seen.is_counting = pass.read.any(all::uncounted().prefix())?;
        Ok(seen)
    }

    /// Whether the background count has finished.
    pub(super) fn all_counted(&self) -> bool {
        !self.is_counting
    }

    /// Returns the number of sessions that hold an inode open.
    pub(super) fn opens(&self, inode: InodeId) -> u32 {
        self.opens.get(&inode).copied().unwrap_or(0)
    }

    /// Adds an inode's recorded usage to the sums.
    pub(super) fn inode(
        &mut self,
        read: &impl Rows,
        inode: InodeId,
        row: &InodeRow,
    ) -> Result<(), Damage> {
        if row.links == 0 && row.opens == 0 {
            return Ok(());
        }
        self.totals.inodes += 1;
        self.totals.stored = self.totals.stored.saturating_add(row.stored);
        if let Some(quota) = row.quota {
            let sum = self.quotas.entry(quota).or_default();
            sum.inodes += 1;
            sum.bytes = sum.bytes.saturating_add(row.stored);
            sum.bytes = sum.bytes.saturating_add(account::charge(read, inode)?);
            sum.uncounted += u64::from(self.is_counting && read.has::<UncountedRow>(inode)?);
        }
        Ok(())
    }
}

pub(super) fn check<R: Rows>(pass: &mut Pass<'_, R>, seen: &Seen) -> Result<(), Ended> {
    let mut sessions = 0;
    pass.each(all::sessions(), |_, _, row: SessionRow| {
        sessions += u64::from(!row.ended);
        Ok(())
    })?;
    let right = TotalsRow {
        blocks: seen.blocks,
        sessions,
        ..seen.totals
    };
    let found = pass.read.row::<TotalsRow>(())?.unwrap_or_default();
    if found != right {
        let what = format!("the totals are {found:?} and should be {right:?}");
        let fix = Fix::Totals {
            inodes: off(found.inodes, right.inodes),
            stored: off(found.stored, right.stored),
            blocks: off(found.blocks, right.blocks),
            sessions: off(found.sessions, right.sessions),
        };
        pass.faults.add(what, Some(fix));
    }
    quotas(pass, seen)?;
    if seen.all_counted() {
        default_quotas(pass)?;
    }
    policies(pass)
}

/// Checks that exactly the subdirectories without an exception have their parent's default quota.
fn default_quotas<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    let mut concerned = BTreeSet::new();
    pass.each(all::quota_rules(), |_, key, _: QuotaRuleRow| {
        if let Key::QuotaRule(directory) = key {
            concerned.insert(directory);
        }
        Ok(())
    })?;
    for parent in concerned.clone() {
        if defaults::of(pass.read, parent)?.is_some() {
            pass.each(all::listing(parent), |_, _, row: ListingRow| {
                concerned.extend((row.kind == FileKind::Directory).then_some(row.inode));
                Ok(())
            })?;
        }
    }
    for directory in concerned {
        if let Some(row) = pass.read.row::<InodeRow>(directory)? {
            let holds = defaults::due(pass.read, directory, &row)?.is_none();
            pass.ruled(holds, directory, || {
                format!("the quota of directory {directory} differs from its parent's default")
            });
        }
    }
    Ok(())
}

/// Checks that each directory with a policy is under that policy.
fn policies<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    pass.each(all::policies(), |pass, key, row: PolicyRow| {
        let Key::Policy(directory) = key else {
            return Ok(());
        };
        let inode = pass.read.row::<InodeRow>(directory)?;
        let under = inode.filter(InodeRow::is_directory).map(|row| row.policy);
        let own = under == Some(Some(row.copies));
        match under {
            Some(_) => pass.ruled(own, directory, || policy::rules::not_own(directory, under)),
            None => {
                let what = policy::rules::not_own(directory, under);
                pass.faults.add(what, None);
            }
        }
        Ok(())
    })
}

/// Checks that each quota's usage is the sum of its inodes and its nested quotas.
fn quotas<R: Rows>(pass: &mut Pass<'_, R>, seen: &Seen) -> Result<(), Ended> {
    let mut sums: BTreeMap<InodeId, Counted> = BTreeMap::new();
    for (quota, counted) in &seen.quotas {
        let Ok(chain) = account::chain(pass.read, Some(*quota)) else {
            let what = format!(
                "inodes are counted in the quota of directory {quota}, whose quota chain is broken"
            );
            pass.dangling = true;
            pass.faults.add(what, None);
            continue;
        };
        for above in chain {
            let sum = sums.entry(above).or_default();
            sum.inodes += counted.inodes;
            sum.bytes = sum.bytes.saturating_add(counted.bytes);
            sum.uncounted += counted.uncounted;
        }
    }
    pass.each(all::quotas(), |pass, key, row: QuotaRow| {
        let Key::Quota(directory) = key else {
            return Ok(());
        };
        let right = sums.get(&directory).copied().unwrap_or_default();
        let found = row.counted;
        if found != right {
            let what = format!(
                "the quota of directory {directory} counts {} inodes and {} bytes, but should \
                 count {} and {}",
                found.inodes, found.bytes, right.inodes, right.bytes
            );
            let fix = Fix::Quota {
                directory,
                inodes: off(found.inodes, right.inodes),
                bytes: off(found.bytes, right.bytes),
                uncounted: off(found.uncounted, right.uncounted),
            };
            pass.faults.add(what, Some(fix));
        }
        pass.faults
            .unless(!row.removed || right != Counted::default(), || {
                format!("the quota of directory {directory} was removed but still has a row")
            });
        if !row.removed {
            let inode = pass.read.row::<InodeRow>(directory)?;
            let own = inode.and_then(|inode| inode.quota);
            pass.ruled(own == Some(directory), directory, || {
                format!("directory {directory} has a quota and is counted in {own:?}")
            });
        }
        Ok(())
    })?;
    pass.each(all::uncounted(), |pass, key, _: UncountedRow| {
        if let Key::Uncounted(directory) = key
            && !pass.read.has::<InodeRow>(directory)?
        {
            pass.dangling = true;
            let what = format!("directory {directory} awaits counting but does not exist");
            pass.faults.add(what, Some(Fix::Uncounted(directory)));
        }
        Ok(())
    })
}
