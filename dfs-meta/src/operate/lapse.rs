//! Begins and ends the lapse of a session, whose leases the master takes without ending it (W8).

use crate::{
    locks,
    namespace::{outbox, session},
    snapshots::{self, SnapshotChange, late_pins},
    tables::{
        key::all,
        rows::{LostLocksRow, OutboxRow},
        txn::{Rows, Txn},
    },
};
use dfs_proto::{
    change::{Change, Changed, Ticket},
    error::FsError,
    id::{InodeId, SessionId},
    session::{late::OutboxChange, redo::Redo},
    time::Timestamp,
};

/// Refuses the session's changes from now on. Ignores a session without an outbox.
pub fn begin(txn: &mut Txn<'_>, now: Timestamp, session: SessionId) -> Result<(), FsError> {
    outbox::require_replayed(txn, session, None)?;
    outbox::edit(txn, session, |row| row.is_lapsed = true)?;
    pin(txn, now, session)
}

/// Begins a lapse in which the session loses its locks on a file.
pub fn take_locks(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    file: InodeId,
) -> Result<(), FsError> {
    if !outbox::can_lose_locks(txn, session)? {
        return Err(FsError::NotPermitted);
    }
    let mut lost = txn.row::<LostLocksRow>(session)?.unwrap_or_default();
    if !lost.files.contains(&file) {
        lost.files.push(file);
        txn.put(session, &lost);
    }
    locks::release(txn, session, file)?;
    begin(txn, now, session)
}

/// Ends a session that may still have unsent changes.
pub fn fence(txn: &mut Txn<'_>, now: Timestamp, session: SessionId) -> Result<(), FsError> {
    pin(txn, now, session)?;
    session::end(txn, now, session)
}

/// Refuses a request of a lapsed session, or one that was sent before its resumption.
pub fn check(txn: &Txn<'_>, ticket: Ticket) -> Result<(), FsError> {
    match txn.row::<OutboxRow>(ticket.session)? {
        Some(row) if row.is_lapsed || ticket.sequence < row.resumed => Err(FsError::Lapsed),
        _ => Ok(()),
    }
}

/// Like [`check`] for a change. Admits those that neither alter nor reveal a file.
pub fn admit(txn: &mut Txn<'_>, ticket: Ticket, change: &Change) -> Result<(), FsError> {
    use Change::{Access, Allocate, Close, Commit, EndSession, Locks, Outbox, Reset, Seal, Sync};
    match change {
        Outbox(OutboxChange::Resume) => Ok(outbox::edit(txn, ticket.session, |row| {
            row.resumed = row.resumed.max(ticket.sequence)
        })?),
        // The note must not cover the losses of a later lapse.
        Outbox(OutboxChange::NoteLostLocks) => check(txn, ticket),
        Commit { files, .. } if files.is_empty() => Ok(()),
        Change::Redo(Redo::End(_)) => Ok(()),
        Access { .. }
        | Allocate { .. }
        | Close { .. }
        | EndSession
        | Locks { .. }
        | Outbox(_)
        | Reset { .. }
        | Change::ResetPart { .. }
        | Seal { .. }
        | Sync => Ok(()),
        _ => check(txn, ticket),
    }
}

fn pin(txn: &mut Txn<'_>, now: Timestamp, session: SessionId) -> Result<(), FsError> {
    if txn.has::<OutboxRow>(session)?
        && txn.any(all::opens(session).prefix())?
        && !late_pins::has(txn, session)?
    {
        snapshots::apply(txn, now, &SnapshotChange::Snapshot)?;
        late_pins::add(txn, session)?;
    }
    Ok(())
}

/// Applies a session's report.
pub(super) fn report(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: OutboxChange,
) -> Result<Changed, FsError> {
    let mut row = txn.row::<OutboxRow>(session)?.unwrap_or_default();
    match change {
        OutboxChange::Open | OutboxChange::OpenWithLocks | OutboxChange::NoteLostLocks => {}
        // The batch was delayed on its way, and its changes have arrived as late ones.
        OutboxChange::Sent(last) if last <= row.delivered => return Err(FsError::Lapsed),
        OutboxChange::Sent(last) => row.delivered = last,
        OutboxChange::Pin => pin(txn, now, session)?,
        OutboxChange::Resume => {
            outbox::require_replayed(txn, session, None)?;
            row.is_lapsed = false;
        }
        OutboxChange::Unpin(_) if row.is_lapsed => {}
        OutboxChange::Unpin(origin) => late_pins::remove(txn, origin)?,
    }
    txn.put(session, &row);
    report_locks(txn, session, change)
}

/// Applies the part of a report that concerns lost locks. Names them until the client has noted them.
fn report_locks(
    txn: &mut Txn<'_>,
    session: SessionId,
    change: OutboxChange,
) -> Result<Changed, FsError> {
    let (files, is_outdated) = match (change, txn.row::<LostLocksRow>(session)?) {
        (OutboxChange::OpenWithLocks, lost) => (lost.unwrap_or_default().files, false),
        (OutboxChange::Open, Some(lost)) => (lost.files, true),
        (OutboxChange::Resume, Some(lost)) => (lost.files, lost.is_outdated),
        (OutboxChange::NoteLostLocks, Some(lost)) => (Vec::new(), lost.is_outdated),
        _ => return Ok(Changed::Done),
    };
    let lost = LostLocksRow { files, is_outdated };
    txn.put(session, &lost);
    Ok(match lost.files.is_empty() || is_outdated {
        true => Changed::Done,
        false => Changed::Held(lost.files),
    })
}
