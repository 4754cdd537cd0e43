//! The rows that record a session's delivered changes, unused inode ids, lapse and lost locks.

use crate::tables::{
    damage::Damage,
    key::{Key, all},
    rows::{LostLocksRow, OutboxRow, RedoRow},
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    time::Timestamp,
};
use dfs_trust::IdentityId;
use std::ops::Range;

/// How long a row outlives its session. Changes that arrive later are set aside.
const RETAINED_SECONDS: i64 = 90 * 86_400;
/// The oldest rows that the end of a session examines.
const SWEPT_MAX: usize = 256;
/// The leases of ids that late changes may use. A request for new ids can overtake them.
const RANGES_MAX: usize = 4;
/// The lost files that fit into one row and one reply. A session that loses more ends.
const LOST_FILES_MAX: usize = 16_384;

/// Edits the row of a session that has one.
pub fn edit(
    txn: &mut Txn<'_>,
    session: SessionId,
    edit: impl FnOnce(&mut OutboxRow),
) -> Result<(), Damage> {
    if let Some(mut row) = txn.row::<OutboxRow>(session)? {
        edit(&mut row);
        txn.put(session, &row);
    }
    Ok(())
}

/// The number of the last deferred change that a session has delivered.
pub fn delivered(read: &impl Rows, session: SessionId) -> Result<u64, Damage> {
    Ok((read.row::<OutboxRow>(session)?).map_or(0, |row| row.delivered))
}

/// Whether a session must resume before it continues.
pub fn is_lapsed(read: &impl Rows, session: SessionId) -> Result<bool, Damage> {
    Ok(read
        .row::<OutboxRow>(session)?
        .is_some_and(|row| row.is_lapsed))
}

/// Fails while a session has a redo block, or only while that is `block`. The leader replays it before such
/// a command, so this refusal shows a path that it has missed (R3, R5).
pub fn require_replayed(
    read: &impl Rows,
    session: SessionId,
    block: Option<BlockId>,
) -> Result<(), FsError> {
    match read.row::<RedoRow>(session)? {
        Some(row) if block.is_none_or(|block| block == row.block) => {
            Err(FsError::Invalid(format!(
                "block {} may have commits of session {session} that the log lacks",
                row.block
            )))
        }
        _ => Ok(()),
    }
}

/// Whether a session can continue after the loss of another file's locks.
pub fn can_lose_locks(read: &impl Rows, session: SessionId) -> Result<bool, Damage> {
    let row = read.row::<LostLocksRow>(session)?;
    Ok(row.is_some_and(|row| !row.is_outdated && row.files.len() < LOST_FILES_MAX))
}

/// Whether a session has lost its locks on a file, and its client may still rely on them.
pub fn has_lost_locks(read: &impl Rows, session: SessionId, file: InodeId) -> Result<bool, Damage> {
    let row = read.row::<LostLocksRow>(session)?;
    Ok(row.is_some_and(|row| row.files.contains(&file)))
}

/// Records a lease of inode ids.
pub fn lease_ids(row: &mut OutboxRow, ids: Range<u64>) {
    row.ids.insert(0, ids);
    row.ids.truncate(RANGES_MAX);
}

/// Uses up a leased id and those below it. Returns whether it was unused (N6).
pub fn take_id(row: &mut OutboxRow, inode: InodeId) -> bool {
    let ids = row.ids.iter_mut().find(|ids| ids.contains(&inode.0));
    ids.map(|ids| ids.start = inode.0 + 1).is_some()
}

/// Starts the retention of an ended session's row, and removes expired rows.
pub(super) fn end(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    owner: Option<IdentityId>,
) -> Result<(), Damage> {
    if txn.has::<LostLocksRow>(session)? {
        txn.delete::<LostLocksRow>(session);
    }
    let Some(row) = txn.row::<OutboxRow>(session)? else {
        return Ok(());
    };
    if row.delivered == 0 && row.ids.is_empty() {
        txn.delete::<OutboxRow>(session);
        return Ok(());
    }
    txn.put(
        session,
        &OutboxRow {
            ended: Some((now, owner)),
            ..row
        },
    );
    let expired = txn.page(
        all::outboxes().prefix(),
        SWEPT_MAX,
        |key, row: OutboxRow| match (key, row.ended) {
            (Key::Outbox(session), Some((at, _)))
                if now.seconds.saturating_sub(at.seconds) > RETAINED_SECONDS =>
            {
                Some(session)
            }
            _ => None,
        },
    )?;
    expired
        .into_iter()
        .flatten()
        .for_each(|session| txn.delete::<OutboxRow>(session));
    Ok(())
}
