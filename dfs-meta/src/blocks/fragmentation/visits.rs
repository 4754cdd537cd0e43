//! Applies the results of the leader's visits to marked stretches, and finds the unmarked ones of old files.

use super::{compaction::joinable_history, layout::exceeds};
use crate::{
    blocks::{extents::Map, uses},
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        row::Row,
        rows::{ExtentId, ExtentRow, InodeRow, ScatteredRow, Stretch, UnmarkedRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{id::InodeId, time::Timestamp};
use serde::{Deserialize, Serialize};
use std::ops::ControlFlow;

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
