//! Stores held byte-range locks: one row per owner and inode, plus range counts per session.
//!
//! The locks of an ended session are void at once. Their rows are removed in steps (N14).

use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    level::{self, Level},
    rows::{LockRow, LockedRow, OpenRow, SessionRow},
    txn::{Direction, Rows, Txn},
};
use dfs_proto::{
    change::KEPT_LOCKS_MAX,
    error::FsError,
    extent::FileRange,
    id::{InodeId, SessionId},
    session::{
        FLOCK_RANGE, LockHeld, LockOwner, LockWish,
        locks::{self, conflict},
    },
};
use std::{collections::BTreeMap, ops::ControlFlow};

/// Maximum locked ranges per inode. Every lock request scans them all.
pub const INODE_RANGES_MAX: u32 = 4096;
/// Maximum locked ranges per session before [`Level::MANY_LOCKS`], which removed them in one step.
pub const SESSION_RANGES_MAX: u32 = 16_384;

/// Maximum files whose locks one step releases.
const STEP_FILES_MAX: usize = 4096;

/// The pseudo inode with a session's total range count, before [`Level::MANY_LOCKS`].
const ALL: InodeId = InodeId(0);

/// Rejects an empty or out-of-bounds lock range.
pub fn check_range(range: FileRange) -> Result<(), FsError> {
    if range.is_empty() || range.end > FLOCK_RANGE.end {
        return Err(FsError::Invalid(format!("invalid lock range: {range:?}")));
    }
    Ok(())
}

/// Locks a range for an owner of `session`, which must hold the inode open.
pub fn lock(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    wish: &LockWish,
) -> Result<(), FsError> {
    let held = &mut all_of(txn, inode)?;
    lock_beside(txn, session, (inode, wish), held)
}

/// Like [`lock`] for each wish in turn. Reads the locks of an inode only once.
fn lock_all<'a>(
    txn: &mut Txn<'_>,
    session: SessionId,
    wishes: impl Iterator<Item = &'a (InodeId, LockWish)>,
) -> Result<(), FsError> {
    let mut known = BTreeMap::new();
    for (inode, wish) in wishes {
        let mut held = known
            .remove(inode)
            .map_or_else(|| all_of(txn, *inode), Ok)?;
        lock_beside(txn, session, (*inode, wish), &mut held)?;
        known.insert(*inode, held);
    }
    Ok(())
}

/// Adds a lock to the tables, and to the locks that are `held` on its inode.
fn lock_beside(
    txn: &mut Txn<'_>,
    session: SessionId,
    (inode, wish): (InodeId, &LockWish),
    held: &mut Vec<LockHeld>,
) -> Result<(), FsError> {
    check_range(wish.range)?;
    if !txn.has::<OpenRow>((session, inode))? {
        return Err(FsError::Stale(inode));
    }
    let owner = LockOwner {
        session,
        number: wish.owner,
    };
    if in_the_way(held, owner, wish).is_some() {
        return Err(FsError::Locked);
    }
    let mut row = txn.row::<LockRow>((inode, owner))?.unwrap_or_default();
    let before = row.spans.len();
    locks::lock(&mut row.spans, wish);
    let after = row.spans.len();
    check_limits(
        txn,
        session,
        inode,
        held.len(),
        after.saturating_sub(before),
    )?;
    txn.put((inode, owner), &row);
    count(txn, session, inode, before, after)?;
    held.retain(|one| one.owner != owner);
    held.extend(spans_of(owner, &row));
    Ok(())
}

/// Releases an owner's locks within a range. Unlocked parts are ignored.
pub fn unlock(
    txn: &mut Txn<'_>,
    inode: InodeId,
    owner: LockOwner,
    range: FileRange,
) -> Result<(), FsError> {
    check_range(range)?;
    let Some(mut row) = txn.row::<LockRow>((inode, owner))? else {
        return Ok(());
    };
    let before = row.spans.len();
    locks::unlock(&mut row.spans, range);
    let after = row.spans.len();
    if after > before {
        // Splitting a range adds one.
        let held = all_of(txn, inode)?.len();
        check_limits(txn, owner.session, inode, held, after - before)?;
    }
    if row.spans.is_empty() {
        txn.delete::<LockRow>((inode, owner));
    } else {
        txn.put((inode, owner), &row);
    }
    count(txn, owner.session, inode, before, after)?;
    Ok(())
}

/// Checks that `more` ranges fit the limits of the session and of the inode, which has `held`
/// ranges.
fn check_limits(
    read: &impl Rows,
    session: SessionId,
    inode: InodeId,
    held: usize,
    more: usize,
) -> Result<(), FsError> {
    if more == 0 {
        return Ok(());
    }
    let all = read.row::<LockedRow>((session, ALL))?.unwrap_or_default();
    if held + more > size(INODE_RANGES_MAX) {
        return Err(FsError::NoLocks(format!("on inode {inode}")));
    }
    if size(all.ranges) + more > size(SESSION_RANGES_MAX) && !level::has(read, Level::MANY_LOCKS)? {
        return Err(FsError::NoLocks(format!("of session {session}")));
    }
    Ok(())
}

/// Replaces all locks of `session` on an inode that it holds open.
pub fn replace(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    wishes: &[LockWish],
) -> Result<(), FsError> {
    if wishes.len() > KEPT_LOCKS_MAX {
        let count = wishes.len();
        return Err(FsError::Invalid(format!(
            "too many cached locks on one file: {count}"
        )));
    }
    if !txn.has::<OpenRow>((session, inode))? {
        return Err(FsError::Stale(inode));
    }
    let mut held = all_of(txn, inode)?;
    held.retain(|other| other.owner.session != session);
    let mut rows: BTreeMap<LockOwner, LockRow> = BTreeMap::new();
    for wish in wishes {
        check_range(wish.range)?;
        let owner = LockOwner {
            session,
            number: wish.owner,
        };
        if in_the_way(&held, owner, wish).is_some() {
            return Err(FsError::Locked);
        }
        locks::lock(&mut rows.entry(owner).or_default().spans, wish);
        held.push(LockHeld {
            owner,
            range: wish.range,
            kind: wish.kind,
            pid: wish.pid,
        });
    }
    release(txn, session, inode)?;
    let ranges = rows.values().map(|row| row.spans.len()).sum();
    for (owner, row) in &rows {
        txn.put((inode, *owner), row);
    }
    count(txn, session, inode, 0, ranges)?;
    Ok(())
}

/// Releases a session's locks on an inode.
pub fn release(txn: &mut Txn<'_>, session: SessionId, inode: InodeId) -> Result<(), FsError> {
    let Some(locked) = txn.row::<LockedRow>((session, inode))? else {
        return Ok(());
    };
    let range = all::locks_of(inode, session).prefix();
    let owners = txn.page(range, usize::MAX, |key, _: LockRow| owner_of(key))?;
    for owner in owners {
        txn.delete::<LockRow>((inode, owner));
    }
    count(txn, session, inode, size(locked.ranges), 0)?;
    Ok(())
}

/// Releases a session's locks on as many files as fit a step. Returns whether some remain.
pub fn release_step(
    txn: &mut Txn<'_>,
    session: SessionId,
    files: &[InodeId],
) -> Result<bool, FsError> {
    if !level::has(txn, Level::MANY_LOCKS)? {
        return Ok(false);
    }
    for &file in files {
        if txn.is_spent()? && txn.has::<LockedRow>((session, file))? {
            return Ok(true);
        }
        release(txn, session, file)?;
    }
    Ok(false)
}

/// Like [`release_step`] for all files.
pub fn release_all_step(txn: &mut Txn<'_>, session: SessionId) -> Result<bool, FsError> {
    restore_step(txn, session, (InodeId(0), None), std::iter::empty())
}

/// Brings a session's locks on a range of files one step closer to `wishes`. Returns whether another
/// step is needed. Each file changes at once, so a lock that stays is never free.
pub fn restore_step<'a>(
    txn: &mut Txn<'_>,
    session: SessionId,
    files: (InodeId, Option<InodeId>),
    wishes: impl Iterator<Item = &'a (InodeId, LockWish)>,
) -> Result<bool, FsError> {
    if !level::has(txn, Level::MANY_LOCKS)? {
        for file in locked_files(txn, session, files, usize::MAX)? {
            release(txn, session, file)?;
        }
        return lock_all(txn, session, wishes).map(|()| false);
    }
    let mut wanted: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for wish in wishes {
        wanted.entry(wish.0).or_default().push(wish);
    }
    let limit = wanted.len() + STEP_FILES_MAX;
    let mut stale = locked_files(txn, session, files, limit)?;
    let has_more = stale.len() == limit;
    stale.retain(|file| !wanted.contains_key(file));
    if release_step(txn, session, &stale)? || has_more {
        return Ok(true);
    }
    for (file, wishes) in wanted {
        if holds_exactly(txn, (session, file), &wishes)? {
            continue;
        }
        if txn.is_spent()? {
            return Ok(true);
        }
        release(txn, session, file)?;
        lock_all(txn, session, wishes.into_iter())?;
    }
    Ok(false)
}

/// Returns the first files of a range on which a session has locks.
fn locked_files(
    read: &impl Rows,
    session: SessionId,
    (from, until): (InodeId, Option<InodeId>),
    limit: usize,
) -> Result<Vec<InodeId>, Damage> {
    let key = |inode| Key::Locked { session, inode };
    let first = key(from.max(InodeId(ALL.0 + 1)));
    let range = match until {
        Some(until) => KeyRange::between(first, key(until)),
        None => KeyRange::from(all::locked_by(session), first),
    };
    if range.is_empty() {
        return Ok(Vec::new());
    }
    read.page(range, limit, |key, _: LockedRow| match key {
        Key::Locked { inode, .. } => inode,
        _ => unreachable!("the range is of counts of locks"),
    })
}

/// Whether a session's locks on a file are the result of these wishes.
fn holds_exactly(
    read: &impl Rows,
    (session, file): (SessionId, InodeId),
    wishes: &[&(InodeId, LockWish)],
) -> Result<bool, FsError> {
    let mut rows: BTreeMap<u64, LockRow> = BTreeMap::new();
    for (_, wish) in wishes {
        check_range(wish.range)?;
        locks::lock(&mut rows.entry(wish.owner).or_default().spans, wish);
    }
    let range = all::locks_of(file, session).prefix();
    let held = read.page(range, rows.len() + 1, |key, row: LockRow| {
        (owner_of(key).number, row)
    })?;
    Ok(held.into_iter().eq(rows))
}

/// Returns all locks held on an inode.
pub fn all_of(read: &impl Rows, inode: InodeId) -> Result<Vec<LockHeld>, Damage> {
    let mut held = Vec::new();
    let range = all::locks(inode).prefix();
    read.each(range, Direction::Up, |key, row: LockRow| {
        held.extend(spans_of(owner_of(key), &row));
        ControlFlow::Continue(())
    })?;
    let mut sessions = Vec::from_iter(held.iter().map(|one| one.owner.session));
    sessions.dedup();
    for session in sessions {
        if read
            .row::<SessionRow>(session)?
            .is_some_and(|row| row.ended)
        {
            held.retain(|one| one.owner.session != session);
        }
    }
    Ok(held)
}

/// Returns the conflicting lock of another owner that starts first. On a tie, a lock of another
/// session is preferred.
pub fn in_the_way(held: &[LockHeld], owner: LockOwner, wish: &LockWish) -> Option<LockHeld> {
    held.iter()
        .filter(|other| {
            other.owner != owner && conflict((other.range, other.kind), (wish.range, wish.kind))
        })
        .min_by_key(|other| (other.range.start, other.owner.session == owner.session))
        .copied()
}

fn spans_of(owner: LockOwner, row: &LockRow) -> impl Iterator<Item = LockHeld> {
    row.spans.iter().map(move |span| LockHeld {
        owner,
        range: span.range,
        kind: span.kind,
        pid: span.pid,
    })
}

fn owner_of(key: Key<'_>) -> LockOwner {
    match key {
        Key::Lock { session, owner, .. } => LockOwner {
            session,
            number: owner,
        },
        _ => unreachable!("the range is of locks"),
    }
}

/// Updates the session's counts after an owner's ranges changed from `before` to `after`.
fn count(
    txn: &mut Txn<'_>,
    session: SessionId,
    inode: InodeId,
    before: usize,
    after: usize,
) -> Result<(), Damage> {
    for id in [(session, inode), (session, ALL)] {
        let row = txn.row::<LockedRow>(id)?.unwrap_or_default();
        let ranges = match id.1 == ALL && level::has(txn, Level::MANY_LOCKS)? {
            true if row.ranges == 0 => continue,
            true => 0,
            false => (size(row.ranges) + after).saturating_sub(before),
        };
        match u32::try_from(ranges).unwrap_or(u32::MAX) {
            0 => txn.delete::<LockedRow>(id),
            ranges => txn.put(id, &LockedRow { ranges }),
        }
    }
    Ok(())
}

fn size(count: u32) -> usize {
    usize::try_from(count).expect("32 bits")
}
