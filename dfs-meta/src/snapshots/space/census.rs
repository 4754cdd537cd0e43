//! Measures the old rows on the masters by their cause, and chooses those that give way.
//!
//! A *cause* is a quota or a single file. Its rows are summed by *period*: the time between two retained
//! snapshots in which they ended. A cause loses its oldest busy periods, but never the newest one.

use super::{
    choose::QUOTA_FACTOR,
    shed::{Shed, scan, untouchable},
};
use crate::{
    quota::account,
    snapshots::pins,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes},
        rows::{QuotaRow, SnapshotsRow},
        txn::Rows,
    },
};
use dfs_proto::{id::InodeId, view::Limits};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
};

/// A file with fewer bytes in a table is no cause of its own, and no smaller cause pays for a full disk.
const CAUSE_BYTES_MIN: u64 = 256 << 10;
/// The most files that are causes of their own.
const FILES_MAX: usize = 64;
/// The bound of the smallest quotas.
const BOUND_BYTES_MIN: u64 = 1 << 20;
/// An inode limit allows this much for each inode: inline bytes, names and attributes.
const INODE_BYTES: u64 = 8 << 10;
/// It also allows the quota's bytes divided by this, for three old extents of each page.
const EXTENTS_DIVISOR: u64 = 8;
/// A cause pays for a full disk only from the tables' size divided by this.
const PAYER_DIVISOR: u64 = 16;

/// The old rows of a quota or a file.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The file, or the quota's directory.
    pub inode: InodeId,
    /// The quota that counts the rows.
    pub quota: Option<InodeId>,
    /// Their approximate size.
    pub bytes: u64,
    /// The most bytes that a quota retains.
    pub bound: Option<u64>,
    /// The bytes and the states of files in each period.
    periods: BTreeMap<usize, (u64, u64)>,
}

/// The part of a cause that gives way.
#[derive(Debug, Default)]
pub struct Cut {
    /// The quota whose bound demands it, or that pays for a full disk.
    pub quota: Option<InodeId>,
    /// Its approximate size.
    pub bytes: u64,
    /// The states of files in it.
    pub states: u64,
    periods: BTreeSet<usize>,
}

impl Cause {
    fn new(inode: InodeId, quota: Option<InodeId>, bound: Option<u64>) -> Cause {
        Cause {
            inode,
            quota,
            bytes: 0,
            bound,
            periods: BTreeMap::new(),
        }
    }

    fn add(&mut self, period: usize, (bytes, states): (u64, u64)) {
        let sum = self.periods.entry(period).or_default();
        *sum = (sum.0 + bytes, sum.1 + states);
        self.bytes += bytes;
    }

    /// Chooses the periods that free `wanted` bytes. Quiet ones stay, within a quarter of the rest.
    fn cut(&self, wanted: u64) -> Option<(InodeId, Cut)> {
        let quiet = self.bytes.saturating_sub(wanted) / 4 / self.periods.len().max(1) as u64;
        let mut busy = self.periods.iter().filter(|(_, sum)| sum.0 > quiet);
        busy.next_back();
        let mut cut = Cut {
            quota: self.quota,
            ..Cut::default()
        };
        for (period, (bytes, states)) in busy {
            if cut.bytes < wanted {
                (cut.bytes, cut.states) = (cut.bytes + bytes, cut.states + states);
                cut.periods.insert(*period);
            }
        }
        (cut.bytes > 0).then_some((self.inode, cut))
    }
}

fn bound(row: &QuotaRow) -> Option<u64> {
    let Limits { bytes, inodes } = row.limits;
    let extents = bytes.unwrap_or(row.counted.bytes) / EXTENTS_DIVISOR;
    let of_inodes = inodes.map(|inodes| inodes.saturating_mul(INODE_BYTES).saturating_add(extents));
    let least = bytes.into_iter().chain(of_inodes).min()?;
    Some(least.saturating_mul(QUOTA_FACTOR).max(BOUND_BYTES_MIN))
}

/// The first quota with a limit from `nearest` upwards, with its bound; or else `nearest`, which may be gone.
fn limited(read: &impl Rows, nearest: InodeId) -> Result<(InodeId, Option<u64>), Damage> {
    if account::leads_up(read, Some(nearest))? {
        for quota in account::chain(read, Some(nearest))? {
            if let Some(bound) = read.row::<QuotaRow>(quota)?.as_ref().and_then(bound) {
                return Ok((quota, Some(bound)));
            }
        }
    }
    Ok((nearest, None))
}

/// One scan that measures the old rows, and a second one that finds those of the cuts. Both can pause.
#[derive(Debug, Default)]
pub struct Census {
    /// The size of all rows that may leave.
    pub bytes: u64,
    /// Whether it has begun on a nearly full disk. The snapshots that are being read then lose rows too.
    pub is_short: bool,
    /// The cuts, by the inode of their cause.
    pub cuts: BTreeMap<InodeId, Cut>,
    /// The retained snapshots at the start.
    snapshots: Vec<u32>,
    quotas: BTreeMap<InodeId, Cause>,
    files: BTreeMap<InodeId, Cause>,
    /// The result of [`limited`] for each nearest quota.
    limited: BTreeMap<InodeId, (InodeId, Option<u64>)>,
    /// The rows of the file at the cursor, in that table.
    current: Option<Cause>,
    after: Option<KeyBytes>,
}

impl Census {
    /// Begins a census.
    pub fn new(read: &impl Rows, is_short: bool) -> Result<Census, Damage> {
        let history = read.row::<SnapshotsRow>(())?.unwrap_or_default();
        Ok(Census {
            is_short,
            snapshots: history.snapshots.iter().map(|one| one.number).collect(),
            ..Census::default()
        })
    }

    /// Later changes fall into the last period, which no cut has.
    fn period(&self, end: u32) -> usize {
        self.snapshots.partition_point(|number| *number < end)
    }

    /// Whether a scan has begun and not ended.
    pub fn is_scanning(&self) -> bool {
        self.after.is_some()
    }

    /// Measures one step's rows.
    pub fn measure(&mut self, read: &impl Rows) -> Result<(), Damage> {
        let pinned = untouchable(read, self.is_short)?;
        self.after = scan(read, (self.after, usize::MAX), &pinned, |old| {
            if pins::within(&self.snapshots, &old.during).is_empty() {
                return Ok(());
            }
            let (owner, period, mut quota) = (old.owner, self.period(old.end), None);
            let is_state = !owner.is_directory && matches!(old.key, Key::Inode(_));
            let sum = (old.bytes, u64::from(is_state));
            self.bytes += old.bytes;
            if let Some(nearest) = owner.quota {
                let (inode, bound) = match self.limited.entry(nearest) {
                    Entry::Occupied(known) => *known.get(),
                    Entry::Vacant(new) => *new.insert(limited(read, nearest)?),
                };
                quota = Some(inode);
                let new = || Cause::new(inode, quota, bound);
                self.quotas
                    .entry(inode)
                    .or_insert_with(new)
                    .add(period, sum);
            }
            if self.current.as_ref().map(|file| file.inode) != Some(owner.inode) {
                self.finish_file();
            }
            if !owner.is_directory {
                let new = || Cause::new(owner.inode, quota, None);
                let known = || self.files.remove(&owner.inode).unwrap_or_else(new);
                self.current.get_or_insert_with(known).add(period, sum);
            }
            Ok(())
        })?;
        if !self.is_scanning() {
            self.finish_file();
        }
        Ok(())
    }

    fn finish_file(&mut self) {
        let large = self
            .current
            .take()
            .filter(|file| file.bytes >= CAUSE_BYTES_MIN);
        self.files.extend(large.map(|file| (file.inode, file)));
        if self.files.len() > FILES_MAX
            && let Some((_, least)) = self.files.values().map(|one| (one.bytes, one.inode)).min()
        {
            self.files.remove(&least);
        }
    }

    /// The causes, largest first. A file also counts in its quota.
    pub fn causes(&self) -> Vec<&Cause> {
        let mut all = Vec::from_iter(self.quotas.values().chain(self.files.values()));
        all.sort_by_key(|one| Reverse(one.bytes));
        all
    }

    /// The size of the rows without a cause.
    pub fn rest(&self) -> u64 {
        let free = self.files.values().filter(|file| file.quota.is_none());
        let caused = self.quotas.values().chain(free).map(|one| one.bytes);
        self.bytes.saturating_sub(caused.sum())
    }

    /// Cuts a cause, or the file that has most of a quota's rows.
    fn cut(&self, cause: &Cause, wanted: u64) -> Option<(InodeId, Cut)> {
        let is_main =
            |file: &&Cause| file.quota == Some(cause.inode) && file.bytes > cause.bytes / 2;
        let main = self.files.values().find(is_main);
        main.into_iter()
            .chain([cause])
            .find_map(|one| one.cut(wanted))
    }

    /// Cuts each quota that exceeds its bound, to three quarters of it.
    pub fn cut_quotas(&mut self) {
        let cuts = self.quotas.values().filter_map(|quota| {
            let bound = quota.bound.filter(|bound| quota.bytes > *bound)?;
            self.cut(quota, quota.bytes - bound / 4 * 3)
        });
        self.cuts = cuts.collect();
    }

    /// Halves the largest cause for a full disk with `tables` bytes of rows. Returns whether one is large enough.
    pub fn cut_largest(&mut self, tables: u64) -> bool {
        let least = CAUSE_BYTES_MIN.max(tables / PAYER_DIVISOR).max(self.rest());
        let mut large = self.causes().into_iter().filter(|one| one.bytes >= least);
        let Some((inode, cut)) = large.find_map(|one| self.cut(one, one.bytes / 2)) else {
            return false;
        };
        self.cuts.entry(inode).or_insert(cut);
        true
    }

    /// Finds the rows of the cuts among one step's rows, at most `limit`. Also returns their causes.
    pub fn shed(
        &mut self,
        read: &impl Rows,
        limit: usize,
    ) -> Result<(Shed, BTreeSet<InodeId>), Damage> {
        let pinned = untouchable(read, self.is_short)?;
        let (mut shed, mut causes) = (Shed::new(self.is_short), BTreeSet::new());
        self.after = scan(read, (self.after, limit), &pinned, |old| {
            let quota = old
                .owner
                .quota
                .and_then(|nearest| self.limited.get(&nearest));
            for cause in quota.map(|one| one.0).into_iter().chain([old.owner.inode]) {
                let cut = self.cuts.get(&cause);
                if cut.is_some_and(|cut| cut.periods.contains(&self.period(old.end))) {
                    shed.add(&old, &pinned);
                    causes.insert(cause);
                }
            }
            Ok(())
        })?;
        Ok((shed, causes))
    }
}
