//! Lists a block's references, and replaces their extents without changing any snapshot (H4).

use crate::{
    blocks::extents::{Map, use_of},
    tables::{
        damage::Damage,
        key::{Key, KeyRange, all},
        row::{self, Row},
        rows::{ExtentRow, InodeRow, SnapshotsRow, UseId, UseRow},
        txn::{Direction, Read, Rows, Txn},
        version::Version,
    },
};
use dfs_proto::{
    extent::Extent,
    id::{BlockId, InodeId},
    minion::BlockRange,
};
use std::ops::ControlFlow;

/// The most references that the search for a left neighbour passes. A block has few large files.
const HOPS_MAX: usize = 8;

/// The successive references with other offsets that end the search for an extent's start.
const STRANGERS_MAX: usize = 8;

/// The references to one block that a command reads. Only clones and tiny writes give a block more.
pub const USES_MAX: usize = 65_536;

/// A reference to a block, as its reverse row describes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Use {
    /// The file and generation.
    pub map: Map,
    /// The extent.
    pub extent: Extent,
    /// The `until` of an old extent, which only snapshots contain.
    pub until: Option<u32>,
}

impl Use {
    /// Decodes a reverse row.
    pub fn of(key: Key<'_>, row: UseRow) -> Use {
        let Key::Use {
            block,
            block_offset,
            inode,
            generation,
            file_offset,
            until,
        } = key
        else {
            unreachable!("the range is of uses")
        };
        let len = row.len;
        Use {
            map: Map { inode, generation },
            extent: Extent {
                file_offset,
                len,
                block,
                block_offset,
            },
            until,
        }
    }

    /// The key of the reverse row.
    pub fn id(&self) -> UseId {
        UseId {
            until: self.until,
            ..use_of(self.map, &self.extent)
        }
    }

    /// The version that an old reference belongs to, if it has the same extent.
    pub fn version<'a>(&self, read: &'a impl Read) -> Result<Option<Version<'a>>, Damage> {
        let Some(until) = self.until else {
            return Ok(None);
        };
        let of = &self.map.key(self.extent.file_offset).bytes();
        let Some(value) = read.value(&Key::Version { of, until }.bytes())? else {
            return Ok(None);
        };
        let version = Version::decode(of, value)?;
        let row: ExtentRow = row::decode(of, version.row)?;
        Ok((row == (&self.extent).into()).then_some(version))
    }
}

/// All references to a block, ordered by block offset.
pub fn uses(read: &impl Rows, block: BlockId) -> Result<Vec<Use>, Damage> {
    read.page(all::uses(block).prefix(), usize::MAX, Use::of)
}

/// The first possible key of a reference that begins at this byte.
fn first_at(block: BlockId, block_offset: u32) -> Key<'static> {
    Key::Use {
        block,
        block_offset,
        inode: InodeId(0),
        generation: 0,
        file_offset: 0,
        until: None,
    }
}

/// The range in which all references to a block begin.
pub fn whole(block: BlockId) -> BlockRange {
    let (start, end) = (0, u32::MAX);
    BlockRange { block, start, end }
}

/// At most `limit` references that begin in a range, from its first one or from `from` on.
pub fn page(
    read: &impl Rows,
    BlockRange { block, start, end }: BlockRange,
    from: Option<UseId>,
    limit: usize,
) -> Result<Vec<Use>, Damage> {
    let from = from.filter(|from| from.block == block && from.block_offset >= start);
    let first = from.map_or(first_at(block, start), UseRow::key);
    let range = KeyRange::between(first, first_at(block, end));
    read.page(range, if range.is_empty() { 0 } else { limit }, Use::of)
}

/// An offset from `floor` on, before which no reference to a range begins. The search reads at most
/// `left` references, and returns the floor if they do not suffice.
///
/// An extent's bytes are in file order, and so are all references between its start and the range.
/// The search thus ends at a series of references with other offsets. Only clones to other offsets
/// can hide an extent from it, which then stays in its block.
pub fn reach(
    read: &impl Rows,
    range: BlockRange,
    floor: u32,
    left: &mut usize,
) -> Result<u32, Damage> {
    let (mut shifts, mut strangers, mut start) = (Vec::new(), 0, range.start);
    let (first, last) = (floor.min(start), start.saturating_add(1));
    let before = KeyRange::between(first_at(range.block, first), first_at(range.block, last));
    read.each(before, Direction::Down, |key, row| {
        let extent = Use::of(key, row).extent;
        let shift = extent.file_offset.wrapping_sub(extent.block_offset.into());
        let is_kin = shifts.contains(&shift);
        if extent.block_end() > range.start {
            shifts.extend((!is_kin && shifts.len() < STRANGERS_MAX).then_some(shift));
            (start, strangers) = (extent.block_offset, 0);
        } else {
            strangers = if is_kin { 0 } else { strangers + 1 };
        }
        *left = left.saturating_sub(1);
        match strangers == STRANGERS_MAX || *left == 0 {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        }
    })?;
    Ok(if *left == 0 { first } else { start })
}

/// The end of the referenced bytes, and whether that is exact. It is a lower bound if the block has
/// too many references for one command.
pub fn end(txn: &Txn<'_>, block: BlockId) -> Result<(u32, bool), Damage> {
    let (mut end, mut left) = (
        0,
        if txn.is_bounded()? {
            USES_MAX
        } else {
            usize::MAX
        },
    );
    txn.each(all::uses(block).prefix(), Direction::Down, |key, row| {
        let Extent {
            block_offset, len, ..
        } = Use::of(key, row).extent;
        (end, left) = (block_offset.saturating_add(len).max(end), left - 1);
        match left {
            0 => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    })?;
    Ok((end, left > 0))
}

/// Whether a block has too many references for one command.
pub fn is_crowded(txn: &Txn<'_>, block: BlockId) -> Result<bool, Damage> {
    Ok(txn.is_bounded()? && !end(txn, block)?.1)
}

/// Replaces an old extent with `parts`, which lie within its range.
pub fn replace_old(txn: &mut Txn<'_>, old: &Use, parts: &[Extent]) -> Result<(), Damage> {
    let Some((Version { since, ended, .. }, until)) = old.version(txn)?.zip(old.until) else {
        return Ok(());
    };
    txn.delete_version(old.map.key(old.extent.file_offset), until)?;
    for part in parts {
        let row = &row::encode(&ExtentRow::from(part), Vec::new());
        let version = Version {
            since,
            ended,
            cause: &[],
            row,
        };
        txn.put_version(old.map.key(part.file_offset), until, version)?;
    }
    Ok(())
}

/// Points a part of one present extent at `copy`, which has the same bytes. Joins it with contiguous
/// neighbours that the same snapshots contain, unless `history` is `None`.
/// The caller writes the inode's row.
pub fn replace_present(
    txn: &mut Txn<'_>,
    history: Option<&SnapshotsRow>,
    (map, row): (Map, &mut InodeRow),
    mut copy: Extent,
) -> Result<(), Damage> {
    let Some(whole) = map.last_before(txn, copy.file_offset + 1)? else {
        return Ok(());
    };
    let mut since = txn.since::<ExtentRow>(map.at(whole.file_offset))?;
    erase(txn, map, row, &whole);
    for rest in whole.without(copy.range()).iter().flatten() {
        write(txn, map, row, rest, since);
    }
    let left = left_of(txn, map, &copy)?;
    let left = left.filter(|left| left.continues_with(&copy));
    let end = copy.range().end;
    let right = txn
        .row::<ExtentRow>(map.at(end))?
        .map(|right| right.at(end));
    let right = right.filter(|right| copy.continues_with(right));
    for neighbour in left.into_iter().chain(right) {
        let other = txn.since::<ExtentRow>(map.at(neighbour.file_offset))?;
        if history.is_some_and(|history| are_contemporaries(history, since, other)) {
            erase(txn, map, row, &neighbour);
            let first = std::cmp::min_by_key(neighbour, copy, |one| one.file_offset);
            let len = neighbour.len + copy.len;
            (copy, since) = (Extent { len, ..first }, since.max(other));
        }
    }
    write(txn, map, row, &copy, since);
    Ok(())
}

/// Joins those of these successive present extents that are contiguous, and that the same snapshots
/// contain. The caller writes the inode's row.
pub fn join(
    txn: &mut Txn<'_>,
    history: &SnapshotsRow,
    (map, row): (Map, &mut InodeRow),
    extents: &[Extent],
) -> Result<(), Damage> {
    let stamped = |one: &Extent| Ok((*one, txn.since::<ExtentRow>(map.at(one.file_offset))?));
    let all = extents.iter().map(stamped);
    let all = all.collect::<Result<Vec<_>, Damage>>()?;
    let groups = all.chunk_by(|(one, since), (next, other)| {
        one.continues_with(next) && are_contemporaries(history, *since, *other)
    });
    for group in groups.filter(|group| group.len() > 1) {
        let (mut len, mut since) = (0, 0);
        for (extent, own) in group {
            erase(txn, map, row, extent);
            (len, since) = (len + extent.len, since.max(*own));
        }
        write(txn, map, row, &Extent { len, ..group[0].0 }, since);
    }
    Ok(())
}

/// Whether the same snapshots contain two rows with these stamps.
fn are_contemporaries(history: &SnapshotsRow, one: u32, other: u32) -> bool {
    history.newest_in(one.min(other)..one.max(other)).is_none()
}

/// The last extent before `copy`. If that is the result of many joins, a search of the file would
/// pass all their erased rows. This first hops along the references to the copy's block instead.
fn left_of(txn: &Txn<'_>, map: Map, copy: &Extent) -> Result<Option<Extent>, Damage> {
    let key = |block_offset| first_at(copy.block, block_offset);
    let mut at = 0;
    for _ in 0..HOPS_MAX {
        if at >= copy.block_offset {
            break;
        }
        let ahead = KeyRange::between(key(at), key(copy.block_offset));
        let Some(next) = txn.page(ahead, 1, Use::of)?.pop() else {
            break;
        };
        if (next.map, next.until) == (map, None) && next.extent.continues_with(copy) {
            let row = txn.row::<ExtentRow>(map.at(next.extent.file_offset))?;
            if row == Some((&next.extent).into()) {
                return Ok(Some(next.extent));
            }
        }
        at = next.extent.block_end();
    }
    map.last_before(txn, copy.file_offset)
}

fn erase(txn: &mut Txn<'_>, map: Map, row: &mut InodeRow, extent: &Extent) {
    txn.erase::<ExtentRow>(map.at(extent.file_offset));
    txn.delete::<UseRow>(use_of(map, extent));
    row.extents = row.extents.saturating_sub(1);
}

fn write(txn: &mut Txn<'_>, map: Map, row: &mut InodeRow, extent: &Extent, since: u32) {
    txn.rewrite(map.at(extent.file_offset), &ExtentRow::from(extent), since);
    txn.put(use_of(map, extent), &UseRow { len: extent.len });
    row.extents += 1;
}
