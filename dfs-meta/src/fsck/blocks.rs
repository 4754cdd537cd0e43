//! Audits block rows against their markers and reverse extents.
//!
//! The unsettled, unused and fragmented markers must match the block's state. No extent may
//! reference punched bytes, and no marker a missing block.

use super::{
    fix::Fix,
    holders::Seen,
    pass::{Ended, Pass},
};
use crate::{
    policy,
    tables::{
        damage::Damage,
        key::{Key, all},
        rows::{
            BlockRow, BlockState, ExtentId, ExtentRow, FragmentedRow, HolesRow, InodeRow,
            RetainedRow, UnusedRow, UseRow, Wants, WritingRow,
        },
        txn::{Direction, Rows},
    },
};
use dfs_proto::{extent::Extent, id::BlockId};
use std::ops::ControlFlow;

pub(super) fn check<R: Rows>(pass: &mut Pass<'_, R>, seen: &mut Seen) -> Result<(), Ended> {
    // Until the background count ends, blocks may still reflect an earlier policy.
    let counted = seen.all_counted();
    pass.each(all::blocks(), |pass, key, row: BlockRow| {
        let Key::Block(block) = key else {
            return Ok(());
        };
        seen.blocks += 1;
        let holes = pass.read.row::<HolesRow>(block)?;
        let known = holes.is_some() == (row.punched > 0);
        let sealed = holes.is_none() || row.state != BlockState::Open;
        pass.faults.unless(known && sealed, || {
            format!("block {block} was punched {} times: {holes:?}", row.punched)
        });
        let (used, wants) = uses(pass, block, &holes.unwrap_or_default())?;
        if counted && row.wants.and(wants) != row.wants {
            let what = policy::rules::too_few(block, row.wants, wants);
            pass.faults.add(what, Some(Fix::Wants(block, wants)));
        }
        markers(pass, block, &row, used)
    })?;
    strays(pass)
}

/// Checks a block's unsettled and unused markers and its synced length.
fn markers<R: Rows>(
    pass: &mut Pass<'_, R>,
    block: BlockId,
    row: &BlockRow,
    used: bool,
) -> Result<(), Damage> {
    let unsettled = row.state != BlockState::Collecting && !row.is_settled();
    let noted = pass.read.has::<WritingRow>((row.session, block))?;
    if unsettled != noted {
        let what = format!("block {block} has a wrong unsettled marker");
        pass.faults.add(what, Some(Fix::Block(block)));
    }
    let unused = pass.read.row::<UnusedRow>(block)?;
    let collecting = unused.as_ref().map(|unused| unused.collecting);
    let used = used || pass.read.has::<RetainedRow>(block)?;
    match (row.state, used) {
        (BlockState::Sealed(_) | BlockState::Coded(..), false) if collecting.is_none() => {
            let what = format!("block {block} is unused, but not marked unused");
            pass.faults.add(what, Some(Fix::Block(block)));
        }
        (BlockState::Sealed(_) | BlockState::Coded(..), false) | (BlockState::Collecting, _) => {
            let goes = row.state == BlockState::Collecting;
            let lost = goes && used;
            if collecting != Some(goes) || lost {
                let what = format!(
                    "block {block} has a wrong unused marker: {:?}, {unused:?}",
                    row.state
                );
                // Minions may already have dropped a block that is being collected.
                pass.faults.add(what, (!lost).then_some(Fix::Block(block)));
            }
        }
        (BlockState::Sealed(_) | BlockState::Coded(..), true) | (BlockState::Open, _) => {
            if collecting == Some(true) {
                let what = format!(
                    "block {block} is marked for garbage collection, but is {:?}",
                    row.state
                );
                pass.faults.add(what, Some(Fix::Block(block)));
            }
        }
    }
    let ends = row.sealed().is_none_or(|length| row.synced <= length);
    pass.faults
        .unless(ends, || format!("block {block} is synced above its end"));
    Ok(())
}

/// Checks that each reverse extent of a block has its extent and overlaps no punched range. Returns
/// whether the block is used, and the copies that its files want if the block may want fewer.
fn uses<R: Rows>(
    pass: &mut Pass<'_, R>,
    block: BlockId,
    holes: &HolesRow,
) -> Result<(bool, Wants), Damage> {
    let mut used = false;
    let mut wants = Wants::default();
    let mut failed = Ok(());
    let read = pass.read;
    read.each(
        all::uses(block).prefix(),
        Direction::Up,
        |key, row: UseRow| {
            used = true;
            failed = one_use(pass, key, row, holes).map(|of| wants = wants.and(of));
            match failed.is_ok() && pass.pulse() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        },
    )?;
    failed.map(|()| (used, wants))
}

fn one_use<R: Rows>(
    pass: &mut Pass<'_, R>,
    key: Key<'_>,
    row: UseRow,
    holes: &HolesRow,
) -> Result<Wants, Damage> {
    let Key::Use {
        block,
        block_offset,
        inode,
        generation,
        file_offset,
        until: None,
    } = key
    else {
        // `history::audit` checks old extents.
        return Ok(Wants::default());
    };
    let is_suspect = pass.unmatched.contains(inode);
    let file = match is_suspect || pass.wanting.contains(&block) {
        true => pass.read.row::<InodeRow>(inode)?,
        false => None,
    };
    let current = file.filter(|file| file.generation == generation && !file.is_gone());
    let wants = current.map_or(Wants::default(), |file| Wants::of(file.policy));
    let extent = Extent {
        file_offset,
        len: row.len,
        block,
        block_offset,
    };
    let id = ExtentId {
        inode,
        generation,
        offset: file_offset,
    };
    if is_suspect && pass.read.row(id)? != Some(ExtentRow::from(&extent)) {
        let what = format!(
            "block {block} records that inode {inode} has {} of its bytes at {file_offset}, \
             but no such extent exists",
            row.len
        );
        pass.faults.add(
            what,
            Some(Fix::Use {
                inode,
                generation,
                extent,
            }),
        );
        return Ok(wants);
    }
    let mut ranges = holes.ranges.iter();
    let gone = ranges.any(|(from, to)| block_offset < *to && *from < extent.block_end());
    pass.faults.unless(!gone, || {
        format!("inode {inode} has bytes of block {block} at {file_offset} that were punched")
    });
    Ok(wants)
}

/// Finds markers and reverse extents of missing blocks.
fn strays<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    let there = |pass: &mut Pass<'_, R>, block: BlockId, what: &str, fix: Option<Fix>| {
        let row = pass.read.row::<BlockRow>(block)?;
        if row.is_none() {
            let what = format!("block {block} is {what} but does not exist");
            pass.faults.add(what, fix);
        }
        Ok::<Option<BlockRow>, Damage>(row)
    };
    let noted = |block| Some(Fix::Block(block));
    pass.each(all::unsettled(), |pass, key, _: WritingRow| match key {
        Key::Writing { session, block } => {
            let fix = Some(Fix::Unsettled { session, block });
            there(pass, block, "marked as unsettled", fix).map(drop)
        }
        _ => Ok(()),
    })?;
    pass.each(all::unused(), |pass, key, _: UnusedRow| match key {
        Key::Unused(block) => there(pass, block, "marked as unused", noted(block)).map(drop),
        _ => Ok(()),
    })?;
    pass.each(all::fragmented(), |pass, key, _: FragmentedRow| {
        if let Key::Fragmented(block) = key
            && let Some(row) = there(pass, block, "marked fragmented", noted(block))?
            && row.sealed().is_none()
        {
            let what = format!("block {block} is marked fragmented but is {:?}", row.state);
            pass.faults.add(what, noted(block));
        }
        Ok(())
    })?;
    pass.each(all::every_hole(), |pass, key, _: HolesRow| match key {
        Key::Holes(block) => there(pass, block, "marked as having holes", noted(block)).map(drop),
        _ => Ok(()),
    })?;
    let no_owner = all::blocks();
    pass.owners(all::every_use(), |pass, key| {
        let Key::Use { block, .. } = key else {
            return Ok(no_owner);
        };
        there(pass, block, "used", None)?;
        Ok(all::uses(block))
    })
}
