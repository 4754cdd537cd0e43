//! A file's extent map: non-overlapping extents keyed by file offset, each with a reverse row.
//!
//! The inode row counts the extents and their bytes. The caller writes that row back.

use crate::{
    blocks::{marks, space},
    quota::{self, account::Growth},
    tables::{
        damage::Damage,
        key::{Key, KeyRange},
        rows::{BlockRow, Body, ExtentId, ExtentRow, InodeRow, StripeRow, UseId, UseRow},
        txn::{Direction, Rows, Txn},
    },
};
use dfs_proto::{
    block::{BlockPlace, Capability},
    error::FsError,
    extent::{Extent, FileRange},
    id::{BlockId, InodeId},
    view::{EXTENTS_PER_READ_MAX, Layout},
};
use std::ops::ControlFlow;

/// Maximum extents of a file that one command removes. Larger removals proceed in steps.
pub const AT_ONCE_MAX: u32 = 1024;

/// One generation of extents of one file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Map {
    /// The file.
    pub inode: InodeId,
    /// The generation.
    pub generation: u32,
}

impl Map {
    /// The inode's current generation of extents.
    pub fn of(inode: InodeId, row: &InodeRow) -> Map {
        Map {
            inode,
            generation: row.generation,
        }
    }

    /// The id of the extent that starts at `offset`.
    pub fn at(self, offset: u64) -> ExtentId {
        ExtentId {
            inode: self.inode,
            generation: self.generation,
            offset,
        }
    }

    /// The key of the extent that starts at `offset`.
    pub fn key(self, offset: u64) -> Key<'static> {
        Key::Extent {
            inode: self.inode,
            generation: self.generation,
            offset,
        }
    }

    /// Calls `each` with the extents that overlap `range`, in order, until it breaks.
    pub fn overlapping(
        self,
        read: &impl Rows,
        range: FileRange,
        mut each: impl FnMut(Extent) -> ControlFlow<()>,
    ) -> Result<(), Damage> {
        if range.is_empty() {
            return Ok(());
        }
        if let Some(first) = self.last_before(read, range.start)?
            && first.range().end > range.start
            && each(first).is_break()
        {
            return Ok(());
        }
        let following = KeyRange::between(self.key(range.start), self.key(range.end));
        read.each(following, Direction::Up, |key, row: ExtentRow| {
            each(row.at(offset_of(key)))
        })
    }

    /// The last extent that begins before `offset`.
    pub fn last_before(self, read: &impl Rows, offset: u64) -> Result<Option<Extent>, Damage> {
        let mut last = None;
        let before = KeyRange::between(self.key(0), self.key(offset));
        read.each(before, Direction::Down, |key, row: ExtentRow| {
            last = Some(row.at(offset_of(key)));
            ControlFlow::Break(())
        })?;
        Ok(last)
    }

    /// The last `limit` extents that begin at these offsets, last first.
    pub fn last_within(
        self,
        read: &impl Rows,
        offsets: std::ops::Range<u64>,
        limit: usize,
    ) -> Result<Vec<Extent>, Damage> {
        let mut found = Vec::new();
        let range = KeyRange::between(self.key(offsets.start), self.key(offsets.end));
        read.each(range, Direction::Down, |key, row: ExtentRow| {
            found.push(row.at(offset_of(key)));
            match found.len() < limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        })?;
        Ok(found)
    }

    /// The last extent.
    pub fn last(self, read: &impl Rows) -> Result<Option<Extent>, Damage> {
        self.last_before(read, u64::MAX)
    }
}

fn offset_of(key: Key<'_>) -> u64 {
    match key {
        Key::Extent { offset, .. } => offset,
        _ => unreachable!("the range is of extents"),
    }
}

/// The key of a present extent's reverse row.
pub fn use_of(map: Map, extent: &Extent) -> UseId {
    map.at(extent.file_offset).reverse(extent.into(), None)
}

/// Writes an extent and its reverse row.
fn write(txn: &mut Txn<'_>, map: Map, extent: &Extent) {
    txn.put(map.at(extent.file_offset), &ExtentRow::from(extent));
    txn.put(use_of(map, extent), &UseRow { len: extent.len });
}

/// Removes an extent and its reverse row without updating the inode's counts.
pub fn erase(txn: &mut Txn<'_>, map: Map, extent: &Extent) {
    txn.delete::<ExtentRow>(map.at(extent.file_offset));
    txn.delete::<UseRow>(use_of(map, extent));
}

/// Returns the parts of `claimed` that the file's map confirms. In inconsistent tables, a reverse
/// row may disagree with the map.
pub fn in_place(read: &impl Rows, map: Map, claimed: &Extent) -> Result<Vec<Extent>, Damage> {
    let shift = |one: &Extent| one.file_offset.wrapping_sub(u64::from(one.block_offset));
    // The search for a predecessor would pass every row that a compaction has just erased.
    let exact = read.row::<ExtentRow>(map.at(claimed.file_offset))?;
    if exact == Some(claimed.into()) {
        return Ok(vec![*claimed]);
    }
    let mut there = Vec::new();
    map.overlapping(read, claimed.range(), |extent| {
        if extent.block == claimed.block && shift(&extent) == shift(claimed) {
            there.extend(extent.clip(claimed.range()));
        }
        ControlFlow::Continue(())
    })?;
    Ok(there)
}

/// Whether both the count and the body indicate no extents, so that a scan can be skipped.
fn claims_no_extents(row: &InodeRow) -> bool {
    row.extents == 0 && row.body != Body::Extents
}

/// Whether a file has no extents, confirmed by a lookup in its map.
pub fn has_none(read: &impl Rows, inode: InodeId, row: &InodeRow) -> Result<bool, Damage> {
    Ok(row.extents == 0 && Map::of(inode, row).last(read)?.is_none())
}

/// Removes `range` from the map. Returns the removed parts in order.
pub fn remove(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    range: FileRange,
) -> Result<Vec<Extent>, Damage> {
    let map = Map::of(inode, row);
    if claims_no_extents(row) {
        return Ok(Vec::new());
    }
    let mut old = Vec::new();
    map.overlapping(txn, range, |extent| {
        old.push(extent);
        ControlFlow::Continue(())
    })?;
    let mut removed = Vec::new();
    for extent in old {
        erase(txn, map, &extent);
        row.extents = row.extents.saturating_sub(1);
        for rest in extent.without(range).iter().flatten() {
            write(txn, map, rest);
            row.extents += 1;
        }
        if let Some(part) = extent.clip(range) {
            row.stored = row.stored.saturating_sub(u64::from(part.len));
            removed.push(part);
        }
    }
    Ok(removed)
}

/// Inserts an extent into a hole and merges it with contiguous neighbours.
pub fn insert(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    extent: Extent,
) -> Result<(), Damage> {
    let map = Map::of(inode, row);
    row.stored += u64::from(extent.len);
    let mut whole = extent;
    if !claims_no_extents(row) {
        if let Some(left) = map.last_before(txn, extent.file_offset)?
            && left.continues_with(&whole)
        {
            erase(txn, map, &left);
            row.extents = row.extents.saturating_sub(1);
            whole = Extent {
                len: left.len + whole.len,
                ..left
            };
        }
        let end = whole.range().end;
        if let Some(right) = txn.row::<ExtentRow>(map.at(end))? {
            let right = right.at(end);
            if whole.continues_with(&right) {
                erase(txn, map, &right);
                row.extents = row.extents.saturating_sub(1);
                whole.len += right.len;
            }
        }
    }
    write(txn, map, &whole);
    row.extents += 1;
    if whole == extent {
        marks::note(txn, (inode, row), &extent)?;
    }
    Ok(())
}

/// Returns the layout of `part` of a file and of the data after it. The result has at most `limit`
/// extents, unless `part` itself has more.
pub fn locate(
    read: &impl Rows,
    inode: InodeId,
    row: &InodeRow,
    part: FileRange,
    limit: usize,
) -> Result<Layout, FsError> {
    let mut layout = Layout {
        until: u64::MAX,
        ..Layout::default()
    };
    if row.extents == 0 {
        return Ok(layout);
    }
    // Return a small map whole: other reads may hit elsewhere in the file.
    layout.from = match usize::try_from(row.extents).is_ok_and(|all| all > limit) {
        true => part.start,
        false => 0,
    };
    let rest = FileRange {
        start: layout.from,
        end: u64::MAX,
    };
    Map::of(inode, row).overlapping(read, rest, |extent| {
        let limit = match extent.file_offset < part.end {
            true => limit.max(EXTENTS_PER_READ_MAX),
            false => limit,
        };
        if layout.extents.len() >= limit {
            layout.until = extent.file_offset;
            return ControlFlow::Break(());
        }
        layout.extents.push(extent);
        ControlFlow::Continue(())
    })?;
    place(read, &mut layout)?;
    Ok(layout)
}

/// Adds the places of a layout's blocks.
pub fn place(read: &impl Rows, layout: &mut Layout) -> Result<(), Damage> {
    for block in blocks_of(&layout.extents) {
        // An unknown block gets no replicas, so the other blocks remain readable.
        let place = read
            .row(block)?
            .map(|row| place_of(read, block, &row))
            .transpose()?;
        layout.blocks.push(place.unwrap_or_else(|| BlockPlace {
            block,
            replicas: Vec::new(),
            sealed: None,
            placement: 0,
            capability: Capability::default(),
        }));
    }
    Ok(())
}

fn place_of(read: &impl Rows, block: BlockId, row: &BlockRow) -> Result<BlockPlace, Damage> {
    let mut place = row.place(block);
    if let Some(id) = row.stripe()
        && let Some(stripe) = read.row::<StripeRow>(id)?
    {
        place.replicas = row.holders(Some(&stripe));
        place.placement = stripe
            .outline
            .shape
            .placement(row.placement.wrapping_add(stripe.placement));
    }
    Ok(place)
}

/// The distinct blocks that these extents reference.
pub fn blocks_of(extents: &[Extent]) -> Vec<BlockId> {
    let mut blocks: Vec<BlockId> = extents.iter().map(|extent| extent.block).collect();
    blocks.sort_unstable();
    blocks.dedup();
    blocks
}

/// Returns those of `ends` up to which the block is not yet synced on its minions.
pub fn unsynced(read: &impl Rows, ends: &[(BlockId, u32)]) -> Result<Vec<(BlockId, u32)>, Damage> {
    let mut waiting = Vec::new();
    for &(block, end) in ends {
        let synced = match read.row::<BlockRow>(block)? {
            Some(block) => block.has_synced(end),
            None => true,
        };
        if !synced {
            waiting.push((block, end));
        }
    }
    Ok(waiting)
}

/// Accounts for a change of an inode's stored bytes in the totals and its quota. Fails if the quota
/// would be exceeded.
pub fn recount(txn: &mut Txn<'_>, before: u64, row: &InodeRow) -> Result<(), FsError> {
    recount_as(txn, before, row, Growth::Limited)
}

/// Like [`recount`], with a choice of whether quota limits apply.
pub fn recount_as(
    txn: &mut Txn<'_>,
    before: u64,
    row: &InodeRow,
    growth: Growth,
) -> Result<(), FsError> {
    quota::resized(txn, row.quota, before, row.stored, growth)?;
    Ok(space::count_stored(txn, before, row.stored)?)
}
