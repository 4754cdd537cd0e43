//! Measures the old contents by file and by quota, in a scan of the old extents that can pause.
//!
//! A byte that several old extents share counts for one of them. A byte that a present file shares
//! counts for none, because an eviction would not free it. A byte of a named snapshot counts apart,
//! as does one of a running backup.
//! A coded byte counts by the space that it takes.

use super::instants::Instants;
use crate::{
    blocks::uses::{Use, uses},
    cold::{form, worth},
    quota::account,
    snapshots::{
        index::{Endings, Probe},
        pins,
    },
    tables::{
        damage::Damage,
        key::{Class, Key, KeyBytes, KeyRange, all},
        row,
        rows::{ExtentRow, InodeRow, PinsRow, StripeRow},
        snapshot::versions,
        txn::{Direction, Rows},
        version::Version,
    },
    volumes,
};
use dfs_proto::{
    id::{BlockId, InodeId},
    time::Timestamp,
};
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap},
    ops::{Bound, ControlFlow},
};

/// The cache of measured blocks is cleared beyond this many entries.
const SHARES_MAX: usize = 1 << 17;

/// The most files that a partial survey measures.
const CHOSEN_MAX: usize = 1 << 20;

/// A removal is recent for this many seconds.
const RECENT_SECONDS: i64 = 86_400;

/// The old contents of one file. Ordered by size.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Held {
    /// Their size.
    pub bytes: u64,
    /// The file.
    pub file: InodeId,
}

/// The facts beside its size that decide when a file gives way.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Origin {
    /// The first snapshot number after its removal, if that is recent.
    pub removed: Option<u32>,
    /// Its nearest quota.
    pub quota: Option<InodeId>,
}

/// The old contents of a set of files.
#[derive(Debug, Default)]
pub struct Tally {
    /// Their total size.
    pub bytes: u64,
    /// The part of recently removed files, by [`Origin::removed`].
    pub(super) removals: BTreeMap<u32, u64>,
    /// The largest of those files.
    recent: BinaryHeap<Reverse<(Held, Origin)>>,
    /// The largest other files.
    others: BinaryHeap<Reverse<(Held, Origin)>>,
}

impl Tally {
    /// Counts a file, and lists it if it is among the `listed` largest of its kind.
    pub fn add(&mut self, held: Held, origin: Origin, listed: usize) {
        self.bytes += held.bytes;
        let largest = if let Some(removed) = origin.removed {
            *self.removals.entry(removed).or_default() += held.bytes;
            &mut self.recent
        } else {
            &mut self.others
        };
        largest.push(Reverse((held, origin)));
        if largest.len() > listed {
            largest.pop();
        }
    }

    /// The origin of each listed file.
    pub(super) fn origins(&self) -> BTreeMap<InodeId, Origin> {
        let all = self.recent.iter().chain(&self.others);
        all.map(|Reverse((held, origin))| (held.file, *origin))
            .collect()
    }

    /// The listed files, largest first.
    pub fn largest(&self) -> Vec<Held> {
        self.beyond(0).1
    }

    /// Spares the smallest recently removed files that fit in `allowance` bytes. Returns the size of
    /// the rest, and its listed files, largest first.
    pub fn beyond(&self, allowance: u64) -> (u64, Vec<Held>) {
        let (mut spared, mut files) = (self.removals.values().sum::<u64>(), self.others.clone());
        for one in self.recent.clone().into_sorted_vec() {
            if spared > allowance {
                spared -= one.0.0.bytes;
                files.push(one);
            }
        }
        let files = files.into_sorted_vec().into_iter().map(|one| one.0.0);
        (self.bytes - spared.min(allowance), files.collect())
    }
}

/// The division of one block.
#[derive(Debug)]
struct Shares {
    /// The old contents of each file.
    all: BTreeMap<InodeId, u64>,
    /// Those outside named snapshots, if that differs.
    unnamed: Option<BTreeMap<InodeId, u64>>,
    /// The ranges of present files, if there are named snapshots.
    present: Vec<(u32, u32)>,
    stripe: Option<StripeRow>,
}

/// One scan of the old extents.
#[derive(Debug, Default)]
pub struct Survey {
    /// All files.
    pub all: Tally,
    /// The files that no snapshot in use has, if one is in use.
    pub unread: Option<Tally>,
    /// The old contents that named snapshots hold together. The tallies omit them.
    pub named_bytes: u64,
    /// Those of each named snapshot, by its number.
    pub by_name: BTreeMap<u32, u64>,
    /// The named snapshots and those in use, each in ascending order.
    pinned: (Vec<u32>, Vec<u32>),
    /// Whether a snapshot in use has the file at the cursor.
    is_read: bool,
    /// The files below each quota. Only the tally of the `watched` quota lists its files.
    pub quotas: BTreeMap<InodeId, Tally>,
    /// The old contents of each volume.
    pub volumes: BTreeMap<InodeId, Instants>,
    /// The lengths of the old extents of the file at the cursor, by their end, unless a name retains them.
    lengths: BTreeMap<u32, u64>,
    /// The quota whose files are listed.
    pub watched: Option<InodeId>,
    /// The rows read so far.
    pub rows: u64,
    /// The files that a partial survey has yet to measure, and its search for more.
    chosen: Option<BTreeSet<InodeId>>,
    changed: Option<Endings>,
    listed: usize,
    /// The time that decides which removals are recent.
    now: Option<Timestamp>,
    after: Option<KeyBytes>,
    /// The file at the cursor, and the blocks counted for it.
    current: Option<(Held, BTreeSet<BlockId>)>,
    /// The old contents of each file in recently measured blocks.
    shares: BTreeMap<BlockId, Shares>,
    share_count: usize,
}

impl Survey {
    /// Begins a survey that lists the `listed` largest files.
    pub fn new(listed: usize, watched: Option<InodeId>) -> Survey {
        Survey {
            listed,
            watched,
            ..Survey::default()
        }
    }

    /// Distinguishes the files that were removed in the day before `now`.
    #[must_use]
    pub fn at(mut self, now: Timestamp) -> Survey {
        self.now = Some(now);
        self
    }

    /// Distinguishes the contents of pinned snapshots.
    #[must_use]
    pub fn beside(mut self, pins: &PinsRow) -> Survey {
        self.pinned = (pins.spared(true), pins.in_use().collect());
        self.pinned.1.sort_unstable();
        self.unread = self.pinned.1.first().map(|_| Tally::default());
        self
    }

    /// Measures only these files, and those with extents that have ended since `era` was the next
    /// snapshot. Needs a complete index.
    #[must_use]
    pub fn only(mut self, files: BTreeSet<InodeId>, era: u32) -> Survey {
        self.chosen = Some(files);
        self.changed = Some(Endings::new(Class::Extent, 0..=u32::MAX, era..=u32::MAX));
        self
    }

    /// Visits about `limit` rows. Returns whether the survey is complete.
    pub fn step(&mut self, read: &impl Rows, limit: usize) -> Result<bool, Damage> {
        let end = self.rows.saturating_add(limit as u64);
        while self.rows < end {
            let Some(chosen) = &mut self.chosen else {
                return self.scan(read, all::every_extent(), limit);
            };
            self.rows += 1;
            if let Some(changed) = &mut self.changed {
                match changed.probe(read)? {
                    Probe::Found(id) if chosen.len() < CHOSEN_MAX => {
                        chosen.extend(Key::parse(id.of)?.versioned_inode());
                    }
                    _ => self.changed = None,
                }
            } else if let Some(&file) = chosen.first() {
                if self.scan(read, all::generations(file), limit)? {
                    self.chosen.as_mut().and_then(BTreeSet::pop_first);
                }
            } else {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Continues the scan of the old extents under `prefix`. Returns whether it has reached their end.
    fn scan(&mut self, read: &impl Rows, prefix: KeyBytes, limit: usize) -> Result<bool, Damage> {
        let range = prefix.versions().prefix();
        let from = self.after.take().map_or(range.from, Bound::Excluded);
        let (mut visited, mut is_complete) = (0, true);
        versions(read, &KeyRange { from, ..range }, |of, until, version| {
            let file = Key::parse(of)?.versioned_inode();
            let file = file.expect("the range is of extents");
            let extent = row::decode::<ExtentRow>(of, version.row)?.at(0);
            visited += 1 + self.count(read, file, extent.block)?;
            let during = version.since..until;
            self.is_read |= !pins::within(&self.pinned.1, &during).is_empty();
            let mut named = self.pinned.0[pins::within(&self.pinned.0, &during)].to_vec();
            named.dedup();
            if named.is_empty() {
                *self.lengths.entry(until).or_default() += u64::from(extent.len);
            } else {
                visited += self.measure(read, extent.block)?;
                let present = &self.shares[&extent.block].present;
                let own = outside(present, (extent.block_offset, extent.block_end()));
                let own = worth(self.shares[&extent.block].stripe.as_ref(), own);
                named
                    .into_iter()
                    .for_each(|one| *self.by_name.entry(one).or_default() += own);
            }
            if visited < limit {
                return Ok(ControlFlow::Continue(()));
            }
            (self.after, is_complete) = (Some(Key::Version { of, until }.bytes()), false);
            Ok(ControlFlow::Break(()))
        })?;
        self.rows += visited as u64;
        if is_complete {
            self.finish_file(read)?;
        }
        Ok(is_complete)
    }

    /// Counts a file's share of a block once. Returns the rows read for that.
    fn count(&mut self, read: &impl Rows, file: InodeId, block: BlockId) -> Result<usize, Damage> {
        if self.current.as_ref().map(|(held, _)| held.file) != Some(file) {
            self.finish_file(read)?;
        }
        let empty = || (Held { bytes: 0, file }, BTreeSet::new());
        if !self.current.get_or_insert_with(empty).1.insert(block) {
            return Ok(0);
        }
        let rows = self.measure(read, block)?;
        let Shares { all, unnamed, .. } = &self.shares[&block];
        let [all, unnamed] =
            [all, unnamed.as_ref().unwrap_or(all)].map(|of| *of.get(&file).unwrap_or(&0));
        self.current.get_or_insert_with(empty).0.bytes += unnamed;
        self.named_bytes += all.saturating_sub(unnamed);
        Ok(rows)
    }

    /// Divides a block, unless it is cached. Returns the rows read for that.
    fn measure(&mut self, read: &impl Rows, block: BlockId) -> Result<usize, Damage> {
        if self.shares.contains_key(&block) {
            return Ok(0);
        }
        if self.share_count > SHARES_MAX {
            (self.shares, self.share_count) = (BTreeMap::new(), 0);
        }
        let mut uses = uses(read, block)?;
        let stripe = form(read, block)?.and_then(|form| form.stripe);
        let shares = |uses: &[Use]| {
            let mut shares = shares(uses);
            shares
                .values_mut()
                .for_each(|bytes| *bytes = worth(stripe.as_ref(), *bytes));
            shares
        };
        let (all, mut unnamed, mut ranges) = (shares(&uses), None, Vec::new());
        if !self.pinned.0.is_empty() {
            ranges = present(&uses);
            for one in &mut uses {
                let during = one
                    .version(read)?
                    .zip(one.until)
                    .map(|(old, until)| old.since..until);
                if during.is_some_and(|during| !pins::within(&self.pinned.0, &during).is_empty()) {
                    one.until = None;
                }
            }
            unnamed = Some(shares(&uses));
        }
        self.share_count += 1 + all.len() + ranges.len();
        self.shares.insert(
            block,
            Shares {
                all,
                unnamed,
                present: ranges,
                stripe,
            },
        );
        Ok(uses.len())
    }

    fn finish_file(&mut self, read: &impl Rows) -> Result<(), Damage> {
        let is_read = std::mem::take(&mut self.is_read);
        let lengths = std::mem::take(&mut self.lengths);
        let Some((held, _)) = self.current.take().filter(|(held, _)| held.bytes > 0) else {
            return Ok(());
        };
        let times = removed_at(read, held.file)?.zip(self.now);
        let recent = times.filter(|((at, _), now)| at.seconds + RECENT_SECONDS > now.seconds);
        let nearest = last_row(read, held.file)?.and_then(|row| row.quota);
        let origin = Origin {
            removed: recent.map(|((_, until), _)| until),
            quota: nearest,
        };
        self.all.add(held, origin, self.listed);
        if let Some((volume, _)) = volumes::rows::above(read, nearest)?.first() {
            self.volumes
                .entry(*volume)
                .or_default()
                .add(held.file, held.bytes, &lengths);
        }
        if let Some(unread) = self.unread.as_mut().filter(|_| !is_read) {
            unread.add(held, origin, self.listed);
        }
        // The quota of a removed file may be gone too.
        if account::leads_up(read, nearest)? {
            for quota in account::chain(read, nearest)? {
                let listed = self.listed * usize::from(self.watched == Some(quota));
                self.quotas
                    .entry(quota)
                    .or_default()
                    .add(held, origin, listed);
            }
        }
        Ok(())
    }
}

/// The end of a file's newest version, if the file has no name any more.
fn removed_at(read: &impl Rows, file: InodeId) -> Result<Option<(Timestamp, u32)>, Damage> {
    let mut found = None;
    if read.row::<InodeRow>(file)?.is_none_or(|row| row.links == 0) {
        let range = Key::Inode(file).bytes().own_versions().prefix();
        read.visit(&range, Direction::Down, &mut |key, value| {
            if let Key::Version { until, .. } = Key::parse(key)? {
                found = Some((Version::decode(key, value)?.ended, until));
            }
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(found)
}

/// The present row of an inode, or else its newest version.
pub fn last_row(read: &impl Rows, inode: InodeId) -> Result<Option<InodeRow>, Damage> {
    let mut found = read.row(inode)?;
    if found.is_none() {
        let range = Key::Inode(inode).bytes().own_versions().prefix();
        read.visit(&range, Direction::Down, &mut |key, value| {
            found = Some(row::decode(key, Version::decode(key, value)?.row)?);
            Ok(ControlFlow::Break(()))
        })?;
    }
    Ok(found)
}

/// The merged ranges of a block that present files use. `uses` are ordered by block offset.
fn present(uses: &[Use]) -> Vec<(u32, u32)> {
    let mut present: Vec<(u32, u32)> = Vec::new();
    for one in uses.iter().filter(|one| one.until.is_none()) {
        let (start, end) = (one.extent.block_offset, one.extent.block_end());
        match present.last_mut() {
            Some((_, upto)) if start <= *upto => *upto = end.max(*upto),
            _ => present.push((start, end)),
        }
    }
    present
}

/// The bytes of a range that lie outside the `present` ones.
fn outside(present: &[(u32, u32)], (start, end): (u32, u32)) -> u64 {
    let later = &present[present.partition_point(|(_, to)| *to <= start)..];
    let shared = later.iter().take_while(|(from, _)| *from < end);
    let shared: u32 = shared
        .map(|(from, to)| end.min(*to) - start.max(*from))
        .sum();
    u64::from(end - start - shared)
}

/// Divides the old contents of a block among its files.
fn shares(uses: &[Use]) -> BTreeMap<InodeId, u64> {
    let (present, mut shares, mut counted) = (present(uses), BTreeMap::new(), 0);
    for one in uses.iter().filter(|one| one.until.is_some()) {
        let (start, end) = (one.extent.block_offset.max(counted), one.extent.block_end());
        if start < end {
            counted = end;
            *shares.entry(one.map.inode).or_default() += outside(&present, (start, end));
        }
    }
    shares
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::blocks::extents::Map;
    use dfs_proto::extent::Extent;
    use proptest::prelude::*;

    proptest! {
        /// The oracle asks for each byte which extents reference it.
        #[test]
        fn each_byte_of_only_old_extents_counts_once(
            mut ranges in prop::collection::vec((0_u32..60, 1_u32..20, 0_u64..4, any::<bool>()), 0..12),
        ) {
            ranges.sort_unstable();
            let use_of = |&(block_offset, len, inode, is_old): &(u32, u32, u64, bool)| Use {
                map: Map { inode: InodeId(inode), generation: 0 },
                extent: Extent { file_offset: 0, len, block: BlockId(1), block_offset },
                until: is_old.then_some(1),
            };
            let mut expected = BTreeMap::new();
            for byte in 0..80 {
                let mut users = ranges.iter().filter(|one| (one.0..one.0 + one.1).contains(&byte));
                if users.clone().all(|one| one.3) && let Some(first) = users.next() {
                    *expected.entry(InodeId(first.2)).or_insert(0) += 1;
                }
            }
            let mut found = shares(&ranges.iter().map(use_of).collect::<Vec<_>>());
            found.retain(|_, bytes| *bytes > 0);
            prop_assert_eq!(found, expected);
        }
    }
}
