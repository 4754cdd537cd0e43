//! Audits each inode against its inline bytes, extents and xattrs.
//!
//! The inode's counters must match its rows. Extents must not overlap, must lie within their blocks
//! and must have reverse rows. Every row must belong to an inode.

use super::{
    fix::Fix,
    holders::Seen,
    names::Named,
    pass::{Ended, FAULTS_MAX, Owners, Pass},
};
use crate::{
    blocks::extents::{Map, use_of},
    namespace::acl::List,
    tables::{
        damage::Damage,
        key::{Key, KeyBytes, all},
        rows::{
            BlockRow, BlockState, Body, ExtentRow, InlineRow, InodeRow, TrimRow, UseRow, Wants,
            XattrRow,
        },
        txn::{Direction, Rows},
    },
};
use dfs_proto::{
    attr::{AclKind, Acls, FILE_BYTES_MAX, FileKind},
    extent::Extent,
    id::InodeId,
};
use std::ops::ControlFlow;

/// The totals of an inode's actual rows.
#[derive(Default)]
struct Has {
    inline: Option<u64>,
    extents: u32,
    stored: u64,
    end: u64,
    xattrs: u32,
    acls: Acls,
}

pub(super) fn check<R: Rows>(
    pass: &mut Pass<'_, R>,
    seen: &mut Seen,
    named: &Named,
) -> Result<(), Ended> {
    let mut inlines = Owners::of(all::inlines(), all::inline);
    let mut mapped = Owners::of(all::every_extent(), all::generations);
    let mut attributed = Owners::of(all::every_xattr(), all::xattrs);
    pass.each(all::inodes(), |pass, key, row: InodeRow| {
        let Key::Inode(inode) = key else {
            return Ok(());
        };
        seen.inode(pass.read, inode, &row)?;
        let inline = match inlines.includes(pass.read, inode)? {
            true => pass.read.row::<InlineRow>(inode)?,
            false => None,
        };
        let mut has = Has {
            inline: inline.map(|row| u64::try_from(row.0.len()).expect("inline bytes are few")),
            ..Has::default()
        };
        let has_attributes = attributed.includes(pass.read, inode)?;
        if row.is_gone() {
            let goes = has.inline.is_none() && pass.read.has::<TrimRow>(inode)?;
            if !goes {
                let what = format!(
                    "inode {inode} has no name, is not open, and is not queued for deletion"
                );
                let nameless = named.of(inode, &row) == 0;
                let fix = gone(pass, inode, row, nameless, seen.opens(inode))?;
                pass.faults.add(what, fix);
            }
            return Ok(());
        }
        if mapped.includes(pass.read, inode)? {
            extents(pass, inode, &row, &mut has)?;
        }
        if has_attributes {
            attributes(pass, inode, &row, &mut has)?;
        }
        pass.unclaimed -= u64::from(has.extents);
        compare(pass, inode, row, seen.opens(inode), &has);
        Ok(())
    })?;
    trimmed(pass)?;
    match pass.unclaimed > 0
        || inlines.has_strays(pass.read)?
        || attributed.has_strays(pass.read)?
    {
        true => strays(pass),
        false => Ok(()),
    }
}

/// Claims the extents that are queued for deletion.
fn trimmed<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    pass.each(all::trims(), |pass, key, _: TrimRow| {
        let Key::Trim(inode) = key else {
            return Ok(());
        };
        let file = pass.read.row::<InodeRow>(inode)?;
        let current = file
            .filter(|file| !file.is_gone())
            .map(|file| file.generation);
        pass.within(
            all::generations(inode).prefix(),
            |pass, key, _: ExtentRow| {
                let is_old =
                    matches!(key, Key::Extent { generation, .. } if Some(generation) != current);
                pass.unclaimed -= u64::from(is_old);
                Ok(())
            },
        )
    })
}

/// Chooses the fix for an inode that records no links and no handles. Restores the handle count if
/// it is open, or deletes it if it is unreachable. If it has a name or entries, the name audit
/// restores its links.
fn gone<R: Rows>(
    pass: &mut Pass<'_, R>,
    inode: InodeId,
    row: InodeRow,
    nameless: bool,
    opens: u32,
) -> Result<Option<Fix>, Damage> {
    if opens > 0 {
        let right = InodeRow {
            opens,
            ..row.clone()
        };
        return Ok(Some(Fix::inode(inode, row, right)));
    }
    let empty = !row.is_directory() || !pass.read.any(all::entries(inode).prefix())?;
    let found = Box::new(row);
    Ok((nameless && empty).then_some(Fix::Gone { inode, found }))
}

/// Records a fault and updates `row` to its fixed state. Each further fix of the inode then expects
/// the result of the previous one.
fn becomes<R>(
    pass: &mut Pass<'_, R>,
    inode: InodeId,
    row: &mut InodeRow,
    what: String,
    right: Option<InodeRow>,
) {
    let fix = right.map(|right| Fix::inode(inode, std::mem::replace(row, right.clone()), right));
    pass.faults.add(what, fix);
}

fn compare<R>(pass: &mut Pass<'_, R>, inode: InodeId, mut row: InodeRow, opens: u32, has: &Has) {
    body(pass, inode, &mut row, has);
    size(pass, inode, &mut row, has);
    let counted = InodeRow {
        stored: has.inline.unwrap_or(0) + has.stored,
        extents: has.extents,
        xattrs: has.xattrs,
        acls: has.acls,
        opens,
        ..row.clone()
    };
    if counted == row {
        return;
    }
    let of = |row: &InodeRow| {
        format!(
            "{} bytes, {} extents, {} attributes, {} handles",
            row.stored, row.extents, row.xattrs, row.opens
        )
    };
    let what = format!(
        "inode {inode} has {}, but records {}",
        of(&counted),
        of(&row)
    );
    // Zero links and handles would require deleting the inode, yet a handle row may merely be lost.
    let stays = counted.links > 0 || counted.opens > 0;
    becomes(pass, inode, &mut row, what, stays.then_some(counted));
}

/// Checks the inode's body type. There is no fix if the data is missing, or both inline and in
/// extents.
fn body<R>(pass: &mut Pass<'_, R>, inode: InodeId, row: &mut InodeRow, has: &Has) {
    let inline = has.inline;
    let right = match row.body {
        Body::Empty => inline.is_none() && has.extents == 0,
        Body::Inline => inline.is_some_and(|len| len > 0) && has.extents == 0,
        Body::Extents => inline.is_none() && has.extents > 0,
    };
    if right {
        return;
    }
    let (extents, says) = (has.extents, row.body);
    let what = format!(
        "inode {inode} has {inline:?} inline bytes and {extents} extents, but records {says:?}"
    );
    let is = match (inline, extents, row.kind) {
        (Some(1..), 0, FileKind::File | FileKind::Symlink) => Some(Body::Inline),
        (None, 1.., FileKind::File) => Some(Body::Extents),
        _ => None,
    };
    let right = is.map(|body| InodeRow {
        body,
        data_version: row.data_version + 1,
        ..row.clone()
    });
    becomes(pass, inode, row, what, right);
}

/// Checks that a file's size covers its data, and that a symlink's size is its target's length.
fn size<R>(pass: &mut Pass<'_, R>, inode: InodeId, row: &mut InodeRow, has: &Has) {
    let inline = has.inline.unwrap_or(0);
    let (what, end) = match row.kind {
        FileKind::Symlink if has.inline != Some(row.size) => {
            (format!("link {inode} has lost its target"), inline)
        }
        FileKind::Directory | FileKind::Symlink => return,
        _ if has.end.max(inline) <= row.size => return,
        _ => {
            let end = has.end.max(inline);
            let says = row.size;
            (
                format!("inode {inode} ends at {says} and has bytes up to {end}"),
                end,
            )
        }
    };
    let known = end > 0 && end <= FILE_BYTES_MAX;
    let right = known.then(|| InodeRow {
        size: end,
        data_version: row.data_version + 1,
        ..row.clone()
    });
    becomes(pass, inode, row, what, right);
}

fn extents<R: Rows>(
    pass: &mut Pass<'_, R>,
    inode: InodeId,
    file: &InodeRow,
    has: &mut Has,
) -> Result<(), Damage> {
    let read = pass.read;
    let mut failed = Ok(());
    let range = all::extents(inode, file.generation).prefix();
    read.each(range, Direction::Up, |key, row: ExtentRow| {
        if let Key::Extent { offset, .. } = key {
            let extent = row.at(offset);
            pass.faults.unless(has.end <= offset, || {
                format!("inode {inode}: its bytes at {offset} are mapped twice")
            });
            has.end = has.end.max(extent.range().end);
            has.extents += 1;
            has.stored += u64::from(extent.len);
            failed = one_extent(pass, inode, file, &extent);
        }
        match failed.is_ok() && pass.pulse() {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
    })?;
    failed
}

fn one_extent<R: Rows>(
    pass: &mut Pass<'_, R>,
    inode: InodeId,
    file: &InodeRow,
    extent: &Extent,
) -> Result<(), Damage> {
    let block = pass.read.row::<BlockRow>(extent.block)?;
    let fits = block.as_ref().is_some_and(|block| {
        let length = block.sealed();
        let within = length.is_none_or(|length| extent.block_end() <= length);
        within && block.state != BlockState::Collecting
    });
    pass.faults.unless(fits, || {
        let (at, of) = (extent.file_offset, extent.block);
        let why = match &block {
            None => "does not exist".to_owned(),
            Some(row) => format!("is {:?}", row.state),
        };
        format!(
            "inode {inode}: its {} bytes at {at} are in block {of}, which {why}",
            extent.len
        )
    });
    let wants_fewer = |block: BlockRow| block.wants.and(Wants::of(file.policy)) != block.wants;
    if block.is_some_and(wants_fewer) && pass.wanting.len() <= FAULTS_MAX {
        pass.wanting.insert(extent.block);
    }
    if !pass.unmatched.contains(inode) {
        return Ok(());
    }
    let (generation, offset) = (file.generation, extent.file_offset);
    let reverse = pass
        .read
        .row::<UseRow>(use_of(Map { inode, generation }, extent))?;
    if reverse != Some(UseRow { len: extent.len }) {
        let what = format!(
            "inode {inode}: block {} lacks the reverse extent at {offset}",
            extent.block
        );
        let extent = *extent;
        pass.faults.add(
            what,
            Some(Fix::Use {
                inode,
                generation,
                extent,
            }),
        );
    }
    Ok(())
}

/// Counts xattrs and validates ACLs. An access ACL must match the mode and extend it.
fn attributes<R: Rows>(
    pass: &mut Pass<'_, R>,
    inode: InodeId,
    row: &InodeRow,
    has: &mut Has,
) -> Result<(), Damage> {
    let read = pass.read;
    read.each(
        all::xattrs(inode).prefix(),
        Direction::Up,
        |key, value: XattrRow| {
            has.xattrs += 1;
            let Key::Xattr { name, .. } = key else {
                return ControlFlow::Continue(());
            };
            let Some(kind) = AclKind::of(name) else {
                return ControlFlow::Continue(());
            };
            let list = List::parse(&value.0).ok().flatten();
            let fits = match kind {
                AclKind::Access => {
                    has.acls.access = true;
                    let list = list.as_ref().filter(|list| !list.is_mode());
                    list.is_some_and(|list| list.mode() == row.mode & 0o777)
                }
                AclKind::Default => {
                    has.acls.default = true;
                    list.is_some() && row.is_directory()
                }
            };
            pass.faults.unless(fits, || {
                format!("inode {inode} has an access-control list that is invalid for it: {kind:?}")
            });
            ControlFlow::Continue(())
        },
    )
}

/// Finds rows of missing inodes or of earlier generations.
fn strays<R: Rows>(pass: &mut Pass<'_, R>) -> Result<(), Ended> {
    let inode = |pass: &mut Pass<'_, R>, inode: InodeId, what: &str| {
        let there = pass.read.has::<InodeRow>(inode)?;
        pass.faults.unless(there, || {
            format!("{what} of inode {inode}, which does not exist")
        });
        Ok::<(), Damage>(())
    };
    let no_owner: KeyBytes = all::inodes();
    pass.owners(all::inlines(), |pass, key| {
        let Key::Inline(of) = key else {
            return Ok(no_owner);
        };
        inode(pass, of, "bytes")?;
        Ok(all::inline(of))
    })?;
    pass.owners(all::every_xattr(), |pass, key| {
        let Key::Xattr { inode: of, .. } = key else {
            return Ok(no_owner);
        };
        inode(pass, of, "attributes")?;
        Ok(all::xattrs(of))
    })?;
    pass.owners(all::every_extent(), |pass, key| {
        let Key::Extent {
            inode, generation, ..
        } = key
        else {
            return Ok(no_owner);
        };
        let row = pass.read.row::<InodeRow>(inode)?;
        let current =
            row.is_some_and(|row| row.generation == generation && (row.links > 0 || row.opens > 0));
        let fits = current || pass.read.has::<TrimRow>(inode)?;
        pass.faults.unless(fits, || {
            format!("extents of inode {inode}, generation {generation}, are orphaned")
        });
        Ok(all::extents(inode, generation))
    })
}
