//! Decides which late changes may apply. Changes nothing.

use super::added;
use crate::tables::{past::Past, rows::HistoryRow};
use crate::{history::late_pins, tables::rows::DirentRow};
use crate::{
    locks,
    namespace::{directory, outbox},
    quota::account,
    tables::{
        damage::Damage,
        rows::{InodeRow, OutboxRow},
        txn::Rows,
    },
};
use dfs_proto::time::Timestamp;
use dfs_proto::{
    id::{InodeId, SessionId},
    session::late::{Late, Stamp, Step},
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
    let pin = late_pins::of(read, late.origin)?.map(|snapshot| Past { read, snapshot });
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
    let history = read.row::<HistoryRow>(())?.unwrap_or_default();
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
        let past = Past { read, snapshot };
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
    (read, pin): (&R, Option<&Past<'_, R>>),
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
            added::are_only_names(read, pin, late, stamp)
        })?)
}

/// Whether the directories above the changes have retained their places and permissions. The client's
/// knowledge of them may be old or missing, so they are also compared with the pinned snapshot.
fn are_in_place<R: Rows>(read: &R, pin: Option<&Past<'_, R>>, late: &Late) -> Result<bool, Damage> {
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
