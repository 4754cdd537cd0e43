//! Decides which late changes may apply. Changes nothing.
//!
//! Newer work in a directory is no conflict if it has only added other names. Any removal is one, also that
//! of a new name. It may have been a lock file with a late name, or a branch that git has packed since.

use crate::{
    locks,
    namespace::{directory, outbox},
    quota::account,
    snapshots::late_pins,
    tables::{
        damage::Damage,
        rows::{DirentRow, InodeRow, OutboxRow, SnapshotsRow, TrashRow},
        snapshot::SnapshotView,
        txn::Rows,
    },
};
use dfs_proto::{
    change::Change,
    id::{InodeId, SessionId},
    name::Name,
    session::late::{Late, Stamp, Step},
    time::Timestamp,
};
use std::collections::BTreeSet;

/// The steps that are neither applied nor set aside.
pub fn undelivered<'a>(read: &impl Rows, late: &'a Late) -> Result<&'a [Step], Damage> {
    let row = read.row::<OutboxRow>(late.origin)?.unwrap_or_default();
    let count = late
        .steps
        .partition_point(|step| step.number <= row.delivered);
    Ok(&late.steps[count..])
}

/// The undelivered steps before the first group that meets newer work.
pub fn applicable<'a>(
    read: &impl Rows,
    session: SessionId,
    late: &'a Late,
) -> Result<&'a [Step], Damage> {
    let aside = read
        .row::<OutboxRow>(late.origin)?
        .and_then(|row| row.aside);
    if aside
        .zip(late.steps.first())
        .is_some_and(|(aside, first)| first.number <= aside.last)
    {
        return Ok(&[]);
    }
    let pin = late_pins::of(read, late.origin)?.map(|snapshot| SnapshotView { read, snapshot });
    if !are_in_place(read, pin.as_ref(), late)? {
        return Ok(&[]);
    }
    let (steps, mut seen) = (undelivered(read, late)?, BTreeSet::new());
    for (at, step) in steps.iter().enumerate() {
        let mut is_valid = !step.is_void;
        for stamp in step.found.iter().filter(|stamp| seen.insert(stamp.inode)) {
            is_valid &= is_unchanged((read, pin.as_ref()), session, late, stamp)?;
        }
        if !is_valid {
            return Ok(&steps[..group_start(steps, at)]);
        }
        seen.extend(step.deferred.inode);
    }
    Ok(steps)
}

/// The numbers that read the present and the snapshots, newest first.
pub(super) fn states(read: &impl Rows) -> Result<Vec<u32>, Damage> {
    let history = read.row::<SnapshotsRow>(())?.unwrap_or_default();
    Ok(history
        .snapshots
        .iter()
        .map(|one| one.number)
        .chain([u32::MAX])
        .rev()
        .collect())
}

/// Whether a step only repeats a commit that was applied, and whose reply was lost.
pub fn is_repeat(read: &impl Rows, step: &Step) -> Result<bool, Damage> {
    let Some(stamp) = step.found.first().filter(|stamp| stamp.commits_all) else {
        return Ok(false);
    };
    for snapshot in states(read)? {
        let past = SnapshotView { read, snapshot };
        let Some(row) = past.row::<InodeRow>(stamp.inode)? else {
            continue;
        };
        if stamp.is_committed(&row.attr(stamp.inode)) {
            // A power loss may have taken the unsynced bytes since, which counts as a truncation.
            let now = read.row::<InodeRow>(stamp.inode)?;
            return Ok(now.is_none_or(|now| now.truncations == row.truncations));
        }
    }
    Ok(false)
}

/// The first step of the group around step `at`. Steps connect by an inode, or by overlapping in time.
fn group_start(steps: &[Step], at: usize) -> usize {
    let (mut start, mut joined) = (at, steps.len());
    let (mut inodes, mut since) = (BTreeSet::new(), steps[at].since);
    for (earlier, step) in steps[..at].iter().enumerate().rev() {
        for later in &steps[start..std::mem::replace(&mut joined, start)] {
            inodes.extend(later.inodes());
            since = since.min(later.since);
        }
        if step.deferred.time >= since || step.inodes().any(|inode| inodes.contains(&inode)) {
            start = earlier;
        }
    }
    start
}

/// Whether an inode is inside the client's subtree (T5).
pub(super) fn is_visible(read: &impl Rows, late: &Late, row: &InodeRow) -> Result<bool, Damage> {
    late.below
        .map_or(Ok(true), |mark| account::is_within(read, row.quota, mark))
}

/// Loads an inode that the client can reach.
pub(super) fn visible(
    read: &impl Rows,
    late: &Late,
    inode: InodeId,
) -> Result<Option<InodeRow>, Damage> {
    Ok(match read.row::<InodeRow>(inode)? {
        Some(row) if !row.is_gone() && is_visible(read, late, &row)? => Some(row),
        _ => None,
    })
}

/// Another session's lock counts as a change, because its holder relies on the bytes that it has read.
/// So does a lost lock: a request that was already on its way does not mark its steps as void.
fn is_unchanged<R: Rows>(
    (read, pin): (&R, Option<&SnapshotView<'_, R>>),
    session: SessionId,
    late: &Late,
    stamp: &Stamp,
) -> Result<bool, Damage> {
    let held = locks::all_of(read, stamp.inode)?;
    let is_foreign = held.iter().any(|lock| lock.owner.session != session);
    let row = visible(read, late, stamp.inode)?;
    let pinned = pin
        .map(|pin| pin.row::<InodeRow>(stamp.inode))
        .transpose()?
        .flatten();
    let matches = |row: InodeRow| {
        stamp.matches(
            &row.attr(stamp.inode),
            !row.is_directory()
                && pinned.is_some_and(|pinned| pinned.data_version == row.data_version),
        )
    };
    let is_unlocked = outbox::has_lost_locks(read, late.origin, stamp.inode)?;
    if is_unlocked || is_foreign || row.is_none() {
        return Ok(false);
    }
    Ok(row.is_some_and(matches)
        || pin.map_or(Ok(false), |pin| {
            has_only_added_names(read, pin, late, stamp)
        })?)
}

/// Whether the directories above the changes have retained their places and permissions. The client's
/// knowledge of them may be old or missing, so they are also compared with the pinned snapshot.
fn are_in_place<R: Rows>(
    read: &R,
    pin: Option<&SnapshotView<'_, R>>,
    late: &Late,
) -> Result<bool, Damage> {
    let own: BTreeSet<InodeId> = late.steps.iter().flat_map(Step::inodes).collect();
    let since = late
        .steps
        .iter()
        .flat_map(|step| [step.since, step.deferred.time])
        .filter(|time| *time != Timestamp::EPOCH)
        .min();
    let permissions = |row: &InodeRow| (row.mode, row.uid, row.gid);
    for (inode, place) in late.places.iter().filter(|(inode, _)| !own.contains(inode)) {
        let Some(row) = visible(read, late, *inode)? else {
            continue;
        };
        let is_it = |entry: Option<DirentRow>| entry.is_some_and(|entry| entry.inode == *inode);
        let is_named = is_it(directory::entry(read, place.parent, &place.name)?);
        let was_named = is_it(
            pin.map(|pin| pin.row((place.parent, &place.name)))
                .transpose()?
                .flatten(),
        );
        let differs = place
            .permissions
            .is_some_and(|known| !is_named || known != permissions(&row));
        if was_named && !is_named || differs && Some(row.ctime) >= since {
            return Ok(false);
        }
    }
    let (Some(pin), mut seen) = (pin, BTreeSet::new()) else {
        return Ok(true);
    };
    for mut inode in own
        .iter()
        .copied()
        .chain(late.places.iter().map(|(_, place)| place.parent))
    {
        while seen.insert(inode)
            && let Some(now) = read.row::<InodeRow>(inode)?.filter(InodeRow::is_directory)
        {
            let then = pin
                .row::<InodeRow>(inode)?
                .filter(|_| !own.contains(&inode));
            if then.is_some_and(|then| {
                (then.parent, permissions(&then), then.acls)
                    != (now.parent, permissions(&now), now.acls)
            }) {
                return Ok(false);
            }
            inode = now.parent;
        }
    }
    Ok(true)
}

/// Whether `pin` has the directory as `stamp` describes it, and `read` differs only by other names.
fn has_only_added_names(
    read: &impl Rows,
    pin: &SnapshotView<'_, impl Rows>,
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
