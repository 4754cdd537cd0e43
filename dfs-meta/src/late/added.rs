//! Recognises a directory in which newer work has only added other names than the late changes use.
//!
//! Any removal is a conflict, also that of a new name. It may have been a lock file with a late name,
//! or a branch that git has packed since.

use crate::tables::{
    damage::Damage,
    past::Past,
    rows::{DirentRow, InodeRow, TrashRow},
    txn::Rows,
};
use dfs_proto::{
    change::Change,
    id::InodeId,
    name::Name,
    session::late::{Late, Stamp, Step},
};

/// Whether `pin` has the directory as `stamp` describes it, and `read` differs only by other names.
pub(super) fn are_only_names(
    read: &impl Rows,
    pin: &Past<'_, impl Rows>,
    late: &Late,
    stamp: &Stamp,
) -> Result<bool, Damage> {
    let directory = stamp.inode;
    let (Some(then), Some(now)) = (
        pin.row::<InodeRow>(directory)?,
        read.row::<InodeRow>(directory)?,
    ) else {
        return Ok(false);
    };
    // The trash's row shows format level 9, so all masters decide alike.
    let is_candidate = stamp.mtime.is_some()
        && stamp.matches(&then.attr(directory), false)
        && has_only_grown(&then, &now)
        && read.has::<TrashRow>(())?;
    let uses = |step: &&Step| step.inodes().any(|inode| inode == directory);
    let steps = Vec::from_iter(late.steps.iter().filter(uses));
    if !is_candidate || !steps.iter().all(|step| leaves_alone(step, directory)) {
        return Ok(false);
    }
    let named = |entry: Option<DirentRow>| entry.map(|entry| entry.inode);
    let present = |place: (InodeId, &Name)| read.row(place).map(named);
    for place in steps.iter().flat_map(|step| step.deferred.change.names()) {
        if place.0 == directory && present(place)? != named(pin.row(place)?) {
            return Ok(false);
        }
    }
    match late.places.iter().find(|(inode, _)| *inode == directory) {
        Some((_, place)) => Ok(present((place.parent, &place.name))? == Some(directory)),
        None => Ok(directory == late.home),
    }
}

/// Each change of entries counts in the version. Only an addition also takes a cookie and raises the size.
fn has_only_grown(then: &InodeRow, now: &InodeRow) -> bool {
    let added = now.size.saturating_sub(then.size);
    let rules = |row: &InodeRow| {
        (
            row.parent, row.mode, row.uid, row.gid, row.acls, row.xattrs, row.quota,
        )
    };
    now.is_directory()
        && added > 0
        && now.data_version == then.data_version + added
        && now.next_cookie == then.next_cookie + added
        && rules(now) == rules(then)
}

/// Whether a step changes only entries or times of the directory. Its name and rights affect the added files.
fn leaves_alone(step: &Step, directory: InodeId) -> bool {
    match &step.deferred.change {
        Change::SetAttr { inode, set } => {
            *inode == directory && set.mode.is_none() && set.uid.or(set.gid).is_none()
        }
        change => change
            .names()
            .iter()
            .any(|(parent, _)| *parent == directory),
    }
}
