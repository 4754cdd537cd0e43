//! Measures how scattered a stretch of a file is, chooses the bytes to gather, and records the leader's
//! visits.
//!
//! A *run* is a series of extents that are contiguous in their block. It costs a reader one disk request.

use super::compaction::joinable_history;
use crate::{
    blocks::{extents::Map, marks::FEW, uses},
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        row::Row,
        rows::{ExtentId, ExtentRow, InodeRow, ScatteredRow, Stretch, UnmarkedRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{
    extent::Extent,
    id::{BlockId, InodeId},
    minion::BlockRange,
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
};

/// Maximum ranges in one compaction; a heartbeat reply holds four times as many.
pub const RANGES_MAX: usize = 32_768;
/// A run of this length fills a disk request, and stays in place.
const LONG_BYTES: u32 = 1 << 20;
/// The tolerated runs in each MiB beside writes, and at rest. A new file takes about three requests.
const RUNS_MAX: [u64; 2] = [16, 4];
/// The other files whose extents a gather may split. Each of many clones would split all the others.
const SPLIT_FILES_MAX: usize = 3;
/// The runs that are examined for such files.
const SAMPLES: usize = 32;

/// Whether so many parts are too many for their bytes.
pub(super) fn exceeds(parts: usize, bytes: u64, is_resting: bool) -> bool {
    parts > FEW as usize && (parts as u64) << 20 > RUNS_MAX[usize::from(is_resting)] * bytes
}

/// The layout of a stretch.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Runs {
    /// The first [`RANGES_MAX`] runs, in file order.
    pub runs: Vec<BlockRange>,
    /// The number of their extents.
    pub extents: usize,
    /// The extents that continue their predecessor. Snapshots have kept them apart.
    pub unjoined: usize,
}

impl Runs {
    /// Reads a stretch. A removed file has no runs.
    pub fn of(read: &impl Rows, stretch: Stretch) -> Result<Runs, Damage> {
        let (mut found, mut last) = (Runs::default(), None);
        let row = read.row::<InodeRow>(stretch.inode)?;
        if let Some(row) = row.filter(|row| !row.is_gone()) {
            Map::of(stretch.inode, &row).overlapping(read, stretch.range(), |extent| {
                let part = extent.clip(stretch.range()).unwrap_or(extent);
                found.add(last.replace(part), part)
            })?;
        }
        Ok(found)
    }

    fn add(&mut self, last: Option<Extent>, extent: Extent) -> ControlFlow<()> {
        let (block, start, end) = (extent.block, extent.block_offset, extent.block_end());
        let is_full = self.runs.len() == RANGES_MAX;
        match self.runs.last_mut() {
            Some(run) if (run.block, run.end) == (block, start) => run.end = end,
            _ if is_full => return ControlFlow::Break(()),
            _ => self.runs.push(BlockRange { block, start, end }),
        }
        self.extents += 1;
        self.unjoined += usize::from(last.is_some_and(|last| last.continues_with(&extent)));
        ControlFlow::Continue(())
    }

    /// Whether a join is worth a command.
    pub fn needs_join(&self) -> bool {
        self.unjoined > FEW as usize
    }

    /// Returns the short runs that `may` allows, each byte once. Returns `None` if the stretch is in
    /// order, or if more than half of its runs would remain.
    pub fn sources(
        &self,
        is_resting: bool,
        may: impl Fn(&BlockRange) -> bool,
    ) -> Option<Vec<BlockRange>> {
        let (mut taken, mut sources) = (Taken::default(), Vec::new());
        let (mut after, mut was_copied) = (0, false);
        for run in &self.runs {
            let is_copied = run.bytes() < LONG_BYTES && may(run) && taken.add(run);
            sources.extend(is_copied.then_some(*run));
            after += usize::from(!(is_copied && was_copied));
            was_copied = is_copied;
        }
        let bytes = self.runs.iter().map(|run| u64::from(run.bytes())).sum();
        let count = self.runs.len();
        (exceeds(count, bytes, is_resting) && after * 2 <= count).then_some(sources)
    }
}

/// Disjoint ranges of blocks.
#[derive(Debug, Default)]
pub struct Taken(BTreeMap<(BlockId, u32), u32>);

impl Taken {
    /// Whether a range shares a byte with one of these.
    pub fn overlaps(&self, range: &BlockRange) -> bool {
        let before = self.0.range(..(range.block, range.end)).next_back();
        before.is_some_and(|((block, _), end)| *block == range.block && *end > range.start)
    }

    /// Adds a range, unless it overlaps. Returns whether it has.
    pub fn add(&mut self, range: &BlockRange) -> bool {
        !self.overlaps(range)
            && self
                .0
                .insert((range.block, range.start), range.end)
                .is_none()
    }
}

/// Whether moving these ranges of a file would split the extents of many other files.
pub fn splits_clones(
    read: &impl Rows,
    inode: InodeId,
    sources: &[BlockRange],
) -> Result<bool, Damage> {
    // Written and shared runs alternate, so the step is odd.
    let samples = sources.iter().step_by(sources.len().div_ceil(SAMPLES) | 1);
    let (count, mut harmful) = (samples.len(), 0);
    for range in samples {
        let start = uses::reach(read, *range, 0, &mut { uses::USES_MAX })?;
        let near = uses::page(read, BlockRange { start, ..*range }, None, uses::USES_MAX)?;
        let split = near.iter().filter(|one| {
            let (start, end) = (one.extent.block_offset, one.extent.block_end());
            let is_split = end > range.start && (start < range.start || end > range.end);
            is_split && one.until.is_none() && one.map.inode != inode
        });
        let files = BTreeSet::from_iter(split.map(|one| one.map.inode));
        harmful += usize::from(files.len() > SPLIT_FILES_MAX);
    }
    Ok(harmful * 4 > count)
}

/// The extents that one step of a join reads. Each may change two rows.
const JOINED_MAX: usize = 2048;
/// One step of the search begins no stretch after so many extents.
const SEARCHED_MAX: usize = 32_768;
/// The further extents of its last stretch that it reads. They suffice for a mark.
const OVERRUN_MAX: usize = 1024;

/// The end of a visit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Visit {
    /// The stretch.
    pub stretch: Stretch,
    /// The mark's count when the visit began.
    pub seen: u32,
    /// Whether the stretch needs no further visit, unless it has changed since.
    pub is_last: bool,
}

/// A change of marks, or of the extents that they mark.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum MarkChange {
    /// Deletes each mark, or restarts its day.
    Visited(Vec<Visit>),
    /// Joins the contiguous extents of a stretch, from this file offset on.
    Join(InodeId, u64),
    /// Marks these stretches of old files. The search continues at the extent.
    Found(Vec<Stretch>, Option<ExtentId>),
}

/// Applies a change, or its first step. Returns the rest.
pub fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    change: &MarkChange,
) -> Result<Option<MarkChange>, Damage> {
    match change {
        MarkChange::Visited(visits) => {
            for visit in visits {
                let Some(mut row) = txn.row::<ScatteredRow>(visit.stretch)? else {
                    continue;
                };
                (row.visited, row.added) = (now, row.added.saturating_sub(visit.seen));
                match visit.is_last && row.added == 0 {
                    true => txn.delete::<ScatteredRow>(visit.stretch),
                    false => txn.put(visit.stretch, &row),
                }
            }
        }
        &MarkChange::Join(inode, from) => {
            return Ok(join(txn, inode, from)?.map(|next| MarkChange::Join(inode, next)));
        }
        MarkChange::Found(stretches, next) => {
            for stretch in stretches {
                if !txn.has::<ScatteredRow>(*stretch)? {
                    txn.put(*stretch, &ScatteredRow::default());
                }
            }
            match next {
                Some(next) => txn.put((), &UnmarkedRow(*next)),
                None => txn.delete::<UnmarkedRow>(()),
            }
        }
    }
    Ok(None)
}

/// Returns the offset of the next step. Cached layouts stay valid, because no byte moves.
fn join(txn: &mut Txn<'_>, inode: InodeId, from: u64) -> Result<Option<u64>, Damage> {
    let row = txn.row::<InodeRow>(inode)?.filter(|row| !row.is_gone());
    let (Some(mut row), Some(history)) = (row, joinable_history(txn)?) else {
        return Ok(None);
    };
    let (map, before, mut extents) = (Map::of(inode, &row), row.extents, Vec::new());
    let mut range = Stretch::around(inode, from).range();
    range.start = from;
    map.overlapping(txn, range, |extent| {
        extents.push(extent);
        match extents.len() < JOINED_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    uses::join(txn, &history, (map, &mut row), &extents)?;
    if row.extents != before {
        txn.rewrite(inode, &row, txn.since::<InodeRow>(inode)?);
    }
    Ok(extents.get(JOINED_MAX - 1).map(|last| last.file_offset))
}

/// Starts the search, if there are files from before the marks.
pub fn begin_search(txn: &mut Txn<'_>) -> Result<(), Damage> {
    if txn.any(all::every_extent().prefix())? {
        let (inode, generation) = (InodeId(0), 0);
        txn.put((), &UnmarkedRow(Map { inode, generation }.at(0)));
    }
    Ok(())
}

/// The next step of the search, unless it has ended.
pub fn search(read: &impl Rows) -> Result<Option<MarkChange>, Damage> {
    let Some(UnmarkedRow(from)) = read.row(())? else {
        return Ok(None);
    };
    let (mut all, mut next, mut scanned) = (Vec::<(Stretch, usize, u64)>::new(), None, 0);
    let range = KeyRange::from(all::every_extent(), ExtentRow::key(from));
    read.each(range, Direction::Up, |key, row: ExtentRow| {
        let Key::Extent {
            inode,
            generation,
            offset,
        } = key
        else {
            unreachable!("the range is of extents")
        };
        let (stretch, len) = (Stretch::around(inode, offset), u64::from(row.len));
        let is_over = |limit| scanned >= limit;
        match all.last_mut().filter(|(last, ..)| *last == stretch) {
            Some((_, count, bytes)) if !is_over(SEARCHED_MAX + OVERRUN_MAX) => {
                (*count, *bytes) = (*count + 1, *bytes + len);
            }
            None if !is_over(SEARCHED_MAX) => all.push((stretch, 1, len)),
            _ => next = Some(Map { inode, generation }.at(offset)),
        }
        scanned += 1;
        next.map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
    })?;
    all.retain(|(_, count, bytes)| exceeds(*count, *bytes, true));
    let found = all.into_iter().map(|(stretch, ..)| stretch).collect();
    Ok(Some(MarkChange::Found(found, next)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each extent has its page in the file, its block, its page there, and its pages.
    fn runs(extents: impl IntoIterator<Item = (u32, u32, u32, u32)>) -> Runs {
        let (mut runs, mut last) = (Runs::default(), None);
        for (page, block, at, pages) in extents {
            let extent = Extent {
                file_offset: u64::from(page) * 4096,
                len: pages * 4096,
                block: BlockId(block.into()),
                block_offset: at * 4096,
            };
            assert!(runs.add(last.replace(extent), extent).is_continue());
        }
        runs
    }

    fn pages(count: u32) -> impl Iterator<Item = (u32, u32, u32, u32)> {
        (0..count).map(|n| (1000 + n, 1 + n % 2, 200 - n, 1))
    }

    fn copied(runs: &Runs, is_resting: bool) -> Option<usize> {
        runs.sources(is_resting, |_| true).map(|all| all.len())
    }

    #[test]
    fn short_runs_are_gathered_once_they_are_many_for_their_bytes() {
        assert_eq!(copied(&runs(pages(16)), true), None);
        assert_eq!(copied(&runs(pages(17)), false), Some(17));
        let log = runs([(0, 9, 0, 1000)].into_iter().chain(pages(40)));
        assert_eq!((copied(&log, false), copied(&log, true)), (None, Some(40)));
        assert_eq!(log.sources(true, |run| run.block == BlockId(1)), None);
    }

    #[test]
    fn shared_bytes_are_copied_once_and_contiguous_ones_never() {
        let twice = runs(pages(20).chain([(2000, 1, 200, 1)]));
        assert_eq!(copied(&twice, true), Some(20));
        let sparse = runs((0..40).map(|n| (n * 2, 1, n, 1)));
        assert_eq!((copied(&sparse, true), sparse.needs_join()), (None, false));
        let apart = runs((0..40).map(|n| (n, 1, n, 1)));
        assert_eq!((copied(&apart, true), apart.needs_join()), (None, true));
    }
}
