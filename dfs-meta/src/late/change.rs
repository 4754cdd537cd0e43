//! Applies the logged commands of late changes.

use super::{aside, base, check};
use crate::{
    blocks::commit,
    command::{Act, Grant, LateChange, Outcome},
    namespace::{directory, open, outbox, session},
    operate::{batch, lapse, operate, redo},
    tables::{
        rows::{OpenRow, OutboxRow, SessionRow},
        txn::{Rows, Txn},
    },
    volumes::fence,
};
use dfs_proto::{
    change::Change,
    error::FsError,
    id::{InodeId, SessionId},
    session::late::{Late, Step},
    time::Timestamp,
};
use std::collections::BTreeSet;

/// Applies a command. On an error the caller must discard the transaction.
pub fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &LateChange,
) -> Result<Outcome, FsError> {
    let (LateChange::SetAside(delivery), true) = (change, txn.is_bounded()?) else {
        return at_once(txn, now, session, change).map(|()| Outcome::Done);
    };
    let outbox = txn
        .row::<OutboxRow>(delivery.late.origin)?
        .unwrap_or_default();
    let is_due = delivery.numbers.0 > outbox.delivered && session::is_alive(txn, session)?;
    if is_due && base::prepare(txn, now, session, delivery)? {
        return Ok(Outcome::Unfinished(Box::new(Act::Late(
            session,
            change.clone(),
        ))));
    }
    let outcome = match at_once(txn, now, session, change) {
        Ok(()) => Outcome::Done,
        Err(damage @ FsError::Damaged(_)) => return Err(damage),
        Err(refused) => {
            txn.forget();
            Outcome::Refused(refused)
        }
    };
    // This removes the drafts that have not become files.
    open::close(txn, now, session, &base::drafts(delivery))?;
    Ok(outcome)
}

fn at_once(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    change: &LateChange,
) -> Result<(), FsError> {
    let late = match change {
        LateChange::Lapse => return lapse::begin(txn, now, session),
        LateChange::TakeLocks(file) => return lapse::take_locks(txn, now, session, *file),
        LateChange::Replay(block, all) => return redo::replay(txn, now, (session, *block), all),
        _ if !session::is_alive(txn, session)? => return Err(FsError::SessionEnded(session)),
        LateChange::Apply(late) => &**late,
        LateChange::SetAside(delivery) => &delivery.late,
    };
    commit::note_synced(txn, session, &late.synced)?;
    let owner = txn.row::<SessionRow>(session)?.and_then(|row| row.owner);
    let mut row = match txn.row::<OutboxRow>(late.origin)? {
        Some(row) => row,
        None if late.origin == session => OutboxRow::default(),
        None => OutboxRow {
            ended: Some((now, owner)),
            ..OutboxRow::default()
        },
    };
    match change {
        // A concurrent retry was first. The leader's caller tries again for any remaining steps.
        LateChange::SetAside(delivery) if delivery.numbers.0 <= row.delivered => {}
        LateChange::SetAside(delivery) => {
            row.aside = Some(aside::store(txn, now, session, delivery)?);
            row.delivered = delivery.numbers.1;
        }
        _ => prefix(txn, now, session, late, &mut row)?,
    }
    txn.put(late.origin, &row);
    Ok(())
}

fn prefix(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    late: &Late,
    outbox: &mut OutboxRow,
) -> Result<(), FsError> {
    fence::admit_late(txn, session, late)?;
    let (mut checked, mut opened) = (BTreeSet::new(), Vec::new());
    for step in check::applicable(txn, session, late)? {
        // A later step may write a file that this one removes.
        for inode in step.inodes().filter(|inode| checked.insert(*inode)) {
            if !txn.has::<OpenRow>((session, inode))? && !late.open.contains(&inode) {
                opened.push(inode);
            }
            if Some(inode) != step.deferred.inode {
                let mut row = directory::inode(txn, inode)?;
                open::hold(txn, session, inode, &mut row)?;
                txn.put(inode, &row);
            }
        }
        if !one(txn, now, session, step, outbox)?
            .iter()
            .all(|inode| checked.contains(inode))
        {
            return Err(FsError::Invalid(
                "a late change modifies an inode without its stamp".to_owned(),
            ));
        }
        outbox.delivered = step.number;
    }
    open::close(txn, now, session, &opened)
}

/// Applies a step, and returns the modified inodes.
fn one(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    step: &Step,
    outbox: &mut OutboxRow,
) -> Result<Vec<InodeId>, FsError> {
    let mut change = step.deferred.change.clone();
    let grant = match (&change, step.deferred.inode) {
        (Change::Make { .. }, Some(inode)) if outbox::take_id(outbox, inode) => {
            Grant::Deferring(inode)
        }
        _ => batch::admit(&step.deferred, None)?,
    };
    if let Change::Commit { files, .. } = &mut change {
        for file in files {
            aside::rebase(file, &commit::row_of(txn, file.inode)?);
        }
    }
    let time = step
        .deferred
        .time
        .min(Timestamp::from_nanos(now.as_nanos() + batch::LATE_MAX_NS));
    let changed = operate(txn, time, session, &change, &grant)?;
    Ok(changed.attrs().iter().map(|attr| attr.inode).collect())
}
