//! Checks the old versions against the present rows, the snapshots and the blocks (H2, H3, H7).

use crate::{
    blocks::uses::Use,
    tables::{
        damage::Damage,
        key::{Key, all},
        row,
        rows::{BlockRow, BlockState, EraRow, ExtentId, ExtentRow, HolesRow, SnapshotsRow, UseRow},
        snapshot::versions,
        txn::{Direction, Rows},
        version::{Version, unstamped},
    },
};
use dfs_proto::id::InodeId;
use std::ops::ControlFlow;

/// The audit ends after this many faults.
const FAULTS_MAX: usize = 1000;

/// Returns the faults, or `None` once `proceed` has returned `false`. It is called for each row.
/// Reverse rows are compared only for a file that `is_suspect`, because each costs a random read.
pub fn audit(
    read: &impl Rows,
    is_suspect: impl Fn(InodeId) -> bool,
    proceed: &mut dyn FnMut() -> bool,
) -> Result<Option<Vec<String>>, Damage> {
    let era = read.row::<EraRow>(())?.unwrap_or_default();
    let snapshots = read.row::<SnapshotsRow>(())?.unwrap_or_default().snapshots;
    let mut faults = Vec::new();
    let is_ordered = snapshots.is_sorted_by(|a, b| a.number < b.number);
    if !is_ordered
        || era.newest != snapshots.last().map(|one| one.number)
        || era.newest >= Some(era.next)
    {
        faults.push(format!(
            "the list of snapshots is out of order, or does not end as {era:?} says"
        ));
    }
    let pins = super::pins::row(read)?;
    for number in pins.of_names().chain(pins.of_copies()) {
        if snapshots.iter().all(|one| one.number != number) {
            faults.push(format!("the pinned snapshot {number} has expired"));
        }
    }
    let mut is_wanted = true;
    let mut flow = |faults: &Vec<String>| {
        is_wanted = is_wanted && proceed();
        match is_wanted && faults.len() < FAULTS_MAX {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    };
    let mut last = (Vec::new(), 0);
    versions(read, &all::versions().prefix(), |of, until, version| {
        let start = if last.0 == of { last.1 } else { 0 };
        let end = read.value(of)?.map_or(era.next, |value| unstamped(value).0);
        if version.since < start || version.since >= until || until > end {
            let key = of.escape_ascii();
            faults.push(format!(
                "the old version of {key} until snapshot {until} overlaps another"
            ));
        }
        last = (of.to_vec(), until);
        faults.extend(old_extent(read, &is_suspect, of, until, version)?);
        Ok(flow(&faults))
    })?;
    if era.next > 0 {
        read.visit(
            &all::every_use().prefix(),
            Direction::Up,
            &mut |key, value| {
                let one = Use::of(Key::parse(key)?, row::decode(key, value)?);
                if one.until.is_some() && is_suspect(one.map.inode) && one.version(read)?.is_none()
                {
                    let (block, inode) = (one.extent.block, one.map.inode);
                    faults.push(format!(
                        "block {block} records an old extent of inode {inode} that does not exist"
                    ));
                }
                Ok(flow(&faults))
            },
        )?;
    }
    Ok(is_wanted.then_some(faults))
}

/// The faults of the old versions and of the index of changes.
pub fn violations(read: &impl Rows) -> Result<Vec<String>, Damage> {
    let both = [
        audit(read, |_| true, &mut || true)?,
        super::index::audit(read, &mut || true)?,
    ];
    Ok(both.into_iter().flatten().flatten().collect())
}

/// The fault of a version, if it is an extent whose bytes are gone or unprotected.
fn old_extent(
    read: &impl Rows,
    is_suspect: impl Fn(InodeId) -> bool,
    of: &[u8],
    until: u32,
    version: Version<'_>,
) -> Result<Option<String>, Damage> {
    let Key::Extent {
        inode,
        generation,
        offset,
    } = Key::parse(of)?
    else {
        return Ok(None);
    };
    let row: ExtentRow = row::decode(of, version.row)?;
    let (block, start, end) = (row.block, row.block_offset, row.at(offset).block_end());
    let reverse = ExtentId {
        inode,
        generation,
        offset,
    }
    .reverse(row, Some(until));
    let holes = read.row::<HolesRow>(block)?.unwrap_or_default().ranges;
    let fault = match read.row::<BlockRow>(block)?.map(|row| row.state) {
        None | Some(BlockState::Collecting) => "is gone",
        Some(BlockState::Sealed(length) | BlockState::Coded(length, _)) if end > length => {
            "is too short"
        }
        _ if holes.iter().any(|(from, to)| start < *to && *from < end) => "is punched there",
        _ if !is_suspect(inode) => return Ok(None),
        _ if read.row(reverse)? != Some(UseRow { len: row.len }) => "lacks the reverse extent",
        _ => return Ok(None),
    };
    Ok(Some(format!(
        "inode {inode} has old bytes at {offset} in block {block}, which {fault}"
    )))
}
