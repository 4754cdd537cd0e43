//! Finds the content on which late bytes build, and copies a large one ahead of its delivery (N14).
//!
//! Such a *draft* is a file without a name that the session holds open. Its size is the position of
//! the copy. The delivery turns it into the file in the folder, so no user sees a part of it.

use super::check;
use crate::{
    blocks::{
        commit,
        extents::{self, Map},
        space,
    },
    command::Delivery,
    namespace::{directory, open},
    policy::blocks::want,
    snapshots::read::layout,
    tables::{
        level::{self, Level},
        rows::{Body, InodeRow, OpenRow},
        snapshot::SnapshotView,
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    extent::{Extent, FileRange},
    id::{InodeId, SessionId},
    session::late::{Late, Stamp},
    time::Timestamp,
};

/// The extents that one delivery copies before format level 12.
pub(super) const EXTENTS_MAX: u32 = 262_144;

/// The states of a file that have the content of a stamp and that the client may read, newest first.
pub(super) fn states<'a>(
    read: &'a impl Rows,
    late: &'a Late,
    (stamp, reads): &'a (Stamp, bool),
) -> Result<impl Iterator<Item = Result<(u32, InodeRow), FsError>>, FsError> {
    let mut snapshots = check::states(read)?.into_iter();
    let mut next = move || {
        for snapshot in snapshots.by_ref() {
            let row = SnapshotView { read, snapshot }.row::<InodeRow>(stamp.inode)?;
            let Some(row) = row.filter(|row| !row.is_gone()) else {
                continue;
            };
            let attr = row.attr(stamp.inode);
            let is_squashed = late.squash && attr.rights_without_root() & 0o4 == 0;
            if row.kind != FileKind::File || is_squashed || !check::is_visible(read, late, &row)? {
                break;
            }
            if stamp.has_content(&attr) && (*reads || row.stored == 0) {
                return Ok(Some((snapshot, row)));
            }
        }
        Ok(None)
    };
    Ok(std::iter::from_fn(move || next().transpose()))
}

/// The id of each item's draft. They come from the end of the delivery's ids.
pub(super) fn drafts(delivery: &Delivery) -> Vec<InodeId> {
    let items = delivery.folders.iter().map(|one| one.items.len()).sum();
    delivery
        .ids
        .iter()
        .cloned()
        .flatten()
        .rev()
        .take(items)
        .map(InodeId)
        .collect()
}

/// Whether a draft is a complete copy of this state.
pub(super) fn is_copy(draft: &InodeRow, of: &InodeRow) -> bool {
    (draft.mtime, draft.size, draft.stored) == (of.mtime, of.size, of.stored)
}

/// Extends the drafts of the contents that the delivery cannot copy itself. Returns whether it has.
pub(super) fn prepare(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    delivery: &Delivery,
) -> Result<bool, FsError> {
    let (mut direct, mut left, mut has_copied) = (extents::AT_ONCE_MAX, EXTENTS_MAX, false);
    let is_whole = level::has(txn, Level::WHOLE_CONFLICTS)?;
    let policy = directory::growing(txn, delivery.late.home)?.policy;
    let items = delivery.folders.iter().flat_map(|folder| &folder.items);
    for (item, inode) in items.zip(drafts(delivery)) {
        let Some(base) = &item.base else { continue };
        let draft = txn.row::<InodeRow>(inode)?;
        // All steps must copy one content.
        let is_other =
            |row: &InodeRow| draft.as_ref().is_some_and(|draft| draft.mtime != row.mtime);
        let state = states(txn, &delivery.late, base)?
            .find(|state| !state.as_ref().is_ok_and(|(_, row)| is_other(row)));
        let fits = |(_, old): &(u32, InodeRow)| is_whole || old.extents <= left;
        let Some((snapshot, mut old)) = state.transpose()?.filter(fits) else {
            continue;
        };
        left = left.saturating_sub(old.extents);
        if is_whole && draft.is_none() {
            old.extents = count(txn, snapshot, (base.0.inode, &old))?;
        }
        let mut draft = match draft {
            Some(draft) if draft.size >= old.size || draft.is_gone() => continue,
            Some(draft) => draft,
            None if old.extents <= direct => {
                direct -= old.extents;
                continue;
            }
            None => {
                let mut draft = InodeRow {
                    mtime: old.mtime,
                    policy,
                    ..InodeRow::new(FileKind::File, 0, item.owner, now)
                };
                open::hold(txn, session, inode, &mut draft)?;
                space::count(txn, |totals| totals.inodes += 1)?;
                draft
            }
        };
        let page = layout(
            &SnapshotView {
                read: &*txn,
                snapshot,
            },
            Map::of(base.0.inode, &old),
            draft.size,
        )?;
        let range = FileRange {
            start: draft.size,
            end: page.until.min(old.size),
        };
        let (stored, parts) = (
            draft.stored,
            page.extents.iter().filter_map(|one| one.clip(range)),
        );
        append(txn, (inode, &mut draft), &Vec::from_iter(parts))?;
        (draft.size, has_copied) = (range.end, true);
        extents::recount(txn, stored, &draft)?;
        txn.put(inode, &draft);
        if draft.size < old.size || txn.is_spent()? {
            break;
        }
    }
    Ok(has_copied)
}

/// An upper bound of a state's extents. Gathers split old extents, which the old inode does not count.
fn count(
    read: &impl Rows,
    snapshot: u32,
    (inode, old): (InodeId, &InodeRow),
) -> Result<u32, FsError> {
    let page = layout(&SnapshotView { read, snapshot }, Map::of(inode, old), 0)?;
    let found = u32::try_from(page.extents.len()).ok();
    let all = found.filter(|_| page.until >= old.size);
    Ok(all.map_or(u32::MAX, |all| all.max(old.extents)))
}

/// Adds shared extents to a file. The caller counts them, and writes the row.
pub(super) fn append(
    txn: &mut Txn<'_>,
    (inode, row): (InodeId, &mut InodeRow),
    shared: &[Extent],
) -> Result<(), FsError> {
    for extent in shared {
        extents::insert(txn, inode, row, *extent)?;
        row.body = Body::Extents;
    }
    for block in extents::blocks_of(shared) {
        want(txn, block, row.policy)?;
    }
    row.unsynced = extents::unsynced(txn, &commit::ends_of(shared, &row.unsynced))?;
    Ok(())
}

/// Removes a draft but not its extents, so that a new file can take its id and inherit them.
pub(super) fn vacate(
    txn: &mut Txn<'_>,
    session: SessionId,
    (inode, draft): &(InodeId, InodeRow),
) -> Result<(), FsError> {
    txn.delete::<OpenRow>((session, *inode));
    txn.delete::<InodeRow>(*inode);
    space::count(txn, |totals| {
        totals.inodes = totals.inodes.saturating_sub(1)
    })?;
    Ok(space::count_stored(txn, draft.stored, 0)?)
}
