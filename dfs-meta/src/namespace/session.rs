//! Opens and ends sessions, and releases the resources of ended ones.
//!
//! A session always ends at once. If it held many rows, they are removed in bounded steps.

use crate::{
    blocks::{seal, space},
    locks,
    namespace::open,
    tables::{
        key::{Key, all},
        rows::{
            AbandonedRow, LostLocksRow, OpenRow, ProgressRow, ReplyRow, SessionRow, WritingRow,
        },
        txn::{Direction, Read, Rows, Txn},
    },
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::LockWish,
    time::Timestamp,
};
use dfs_trust::IdentityId;
use std::{
    collections::BTreeSet,
    ops::{ControlFlow, Range},
};

/// Maximum rows removed by the command that ends a session.
const ROWS_AT_ONCE_MAX: u32 = 4096;

/// Begins a session. Idempotent.
pub fn begin(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    host: &str,
    purpose: &str,
) -> Result<(), FsError> {
    if txn.has::<SessionRow>(session)? {
        return Ok(());
    }
    let row = SessionRow {
        host: host.to_owned(),
        purpose: purpose.to_owned(),
        opened: now,
        ended: false,
        owner: None,
        ids: None,
        dormant: false,
        has_short_leases: false,
        silent_hours: None,
    };
    txn.insert(session, &row);
    txn.insert(session, &ProgressRow::default());
    space::count(txn, |totals| totals.sessions += 1)?;
    Ok(())
}

/// Records a session's owner.
pub fn own(txn: &mut Txn<'_>, session: SessionId, owner: IdentityId) -> Result<(), FsError> {
    let row = txn.row::<SessionRow>(session)?;
    let mut row = row.ok_or(FsError::SessionEnded(session))?;
    row.owner = Some(owner);
    txn.put(session, &row);
    Ok(())
}

/// Sets or clears [`SessionRow::dormant`].
pub fn set_dormant(txn: &mut Txn<'_>, session: SessionId, dormant: bool) -> Result<(), FsError> {
    let row = txn.row::<SessionRow>(session)?;
    let mut row = row.ok_or(FsError::SessionEnded(session))?;
    (row.dormant, row.silent_hours) = (dormant, None);
    txn.put(session, &row);
    Ok(())
}

/// Sets [`SessionRow::silent_hours`], unless the session has resumed.
pub fn note_silence(txn: &mut Txn<'_>, session: SessionId, hours: u32) -> Result<(), FsError> {
    if let Some(mut row) = txn.row::<SessionRow>(session)?.filter(|row| row.dormant) {
        row.silent_hours = Some(hours);
        txn.put(session, &row);
    }
    Ok(())
}

/// Sets [`SessionRow::has_short_leases`].
pub fn shorten_leases(txn: &mut Txn<'_>, session: SessionId) -> Result<(), FsError> {
    let row = txn.row::<SessionRow>(session)?;
    let mut row = row.ok_or(FsError::SessionEnded(session))?;
    row.has_short_leases = true;
    txn.put(session, &row);
    Ok(())
}

/// Replaces a session's unused inode ids, and returns the previous ones.
pub fn replace_ids(
    txn: &mut Txn<'_>,
    session: SessionId,
    ids: Option<Range<u64>>,
) -> Result<Option<Range<u64>>, FsError> {
    let row = txn.row::<SessionRow>(session)?;
    let mut row = row.ok_or(FsError::SessionEnded(session))?;
    let before = std::mem::replace(&mut row.ids, ids);
    txn.put(session, &row);
    Ok(before)
}

/// Whether a session exists and has not ended.
pub fn is_alive(read: &impl Rows, session: SessionId) -> Result<bool, FsError> {
    let row = read.row::<SessionRow>(session)?;
    Ok(row.is_some_and(|row| !row.ended))
}

/// Gives a session the locks in `held` except the lost ones, and no others on a range of files.
/// Returns whether that needs another step.
pub fn restore_locks(
    txn: &mut Txn<'_>,
    session: SessionId,
    files: (InodeId, Option<InodeId>),
    held: &[(InodeId, LockWish)],
) -> Result<bool, FsError> {
    let lost = txn.row::<LostLocksRow>(session)?.unwrap_or_default();
    if lost.is_outdated && !lost.files.is_empty() {
        return Err(FsError::Locked);
    }
    let lost = BTreeSet::from_iter(lost.files);
    let retained = held.iter().filter(|(file, _)| !lost.contains(file));
    locks::restore_step(txn, session, files, retained)
}

/// Passes a session to another process, after [`restore_locks`].
pub fn reset(txn: &mut Txn<'_>, now: Timestamp, session: SessionId) -> Result<(), FsError> {
    super::outbox::require_replayed(txn, session, None)?;
    replace_ids(txn, session, None)?;
    seal::by_end_of_session(txn, now, session)?;
    let mut last = None;
    txn.each(
        all::written_by(session).prefix(),
        Direction::Down,
        |key, _: WritingRow| {
            if let Key::Writing { block, .. } = key {
                last = Some(AbandonedRow(block));
            }
            ControlFlow::Break(())
        },
    )?;
    last.inspect(|row| txn.put(session, row));
    Ok(())
}

/// Ends a session. Ignores an unknown one.
pub fn end(txn: &mut Txn<'_>, now: Timestamp, session: SessionId) -> Result<(), FsError> {
    let Some(mut row) = txn.row::<SessionRow>(session)? else {
        return Ok(());
    };
    if row.ended {
        return Ok(());
    }
    super::outbox::require_replayed(txn, session, None)?;
    row.ended = true;
    txn.put(session, &row);
    super::outbox::end(txn, now, session, row.owner)?;
    space::count(txn, |totals| {
        totals.sessions = totals.sessions.saturating_sub(1);
    })?;
    seal::by_end_of_session(txn, now, session)?;
    if txn.has::<AbandonedRow>(session)? {
        txn.delete::<AbandonedRow>(session);
    }
    clear(txn, now, session, ROWS_AT_ONCE_MAX)?;
    Ok(())
}

/// Removes at most `budget` rows of ended sessions. Returns the remaining budget.
pub fn clear_step(txn: &mut Txn<'_>, now: Timestamp, budget: u32) -> Result<u32, FsError> {
    let mut ended = Vec::new();
    txn.each(
        all::sessions().prefix(),
        Direction::Up,
        |key, row: SessionRow| {
            if let Key::Session(session) = key
                && row.ended
            {
                ended.push(session);
            }
            ControlFlow::Continue(())
        },
    )?;
    let mut left = budget;
    for session in ended {
        if left == 0 {
            break;
        }
        left = clear(txn, now, session, left)?;
    }
    Ok(left)
}

fn clear(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    budget: u32,
) -> Result<u32, FsError> {
    if locks::release_all_step(txn, session)? {
        return Ok(0);
    }
    let limit = usize::try_from(budget).expect("32 bits");
    let opens: Vec<InodeId> = txn.page(
        all::opens(session).prefix(),
        limit,
        |key, _: OpenRow| match key {
            Key::Open { inode, .. } => inode,
            _ => unreachable!("the range is of open inodes"),
        },
    )?;
    open::close(txn, now, session, &opens)?;
    let limit = limit - opens.len();
    let replies = reply_sequences(txn, session, limit)?;
    for sequence in &replies {
        txn.delete::<ReplyRow>((session, *sequence));
    }
    let left = limit - replies.len();
    if left > 0 {
        txn.delete::<SessionRow>(session);
    }
    Ok(u32::try_from(left).expect("below the budget"))
}

/// Returns the sequence numbers of a session's reply rows, including its progress row.
fn reply_sequences(txn: &Txn<'_>, session: SessionId, limit: usize) -> Result<Vec<u64>, FsError> {
    let mut sequences = Vec::new();
    if limit == 0 {
        return Ok(sequences);
    }
    let range = all::replies(session).prefix();
    txn.visit(&range, Direction::Up, &mut |key, _| {
        if let Key::Reply { sequence, .. } = Key::parse(key)? {
            sequences.push(sequence);
        }
        Ok(if sequences.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        })
    })?;
    Ok(sequences)
}
