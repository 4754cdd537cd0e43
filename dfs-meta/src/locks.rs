//! Stores held byte-range locks: one row per owner and inode, plus range counts per session.

use crate::tables::{
    damage::Damage,
    key::{Key, all},
    rows::{LockRow, LockedRow, OpenRow},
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
/// Maximum locked ranges per session. Ending the session removes them in one step.
pub const SESSION_RANGES_MAX: u32 = 16_384;

/// The pseudo inode under which a session's total range count is stored.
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
pub fn lock_all<'a>(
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
    if size(all.ranges) + more > size(SESSION_RANGES_MAX) {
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

/// Releases all locks of a session.
pub fn release_all(txn: &mut Txn<'_>, session: SessionId) -> Result<(), FsError> {
    let range = all::locked_by(session).prefix();
    let inodes = txn.page(range, usize::MAX, |key, _: LockedRow| match key {
        Key::Locked { inode, .. } => inode,
        _ => unreachable!("the range is of counts of locks"),
    })?;
    for inode in inodes.into_iter().filter(|inode| *inode != ALL) {
        release(txn, session, inode)?;
    }
    Ok(())
}

/// Returns all locks held on an inode.
pub fn all_of(read: &impl Rows, inode: InodeId) -> Result<Vec<LockHeld>, Damage> {
    let mut held = Vec::new();
    let range = all::locks(inode).prefix();
    read.each(range, Direction::Up, |key, row: LockRow| {
        held.extend(spans_of(owner_of(key), &row));
        ControlFlow::Continue(())
    })?;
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
        let ranges = (size(row.ranges) + after).saturating_sub(before);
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
