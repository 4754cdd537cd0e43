//! Applies a session's deferred changes in one transaction.
//!
//! A batch may use only the session's leased ids, and modify only inodes that the session holds
//! for write-behind. Any refusal drops the whole batch, so the tables always hold a prefix (W3).
//! Skipping only the refused change could rename an empty file over a good one.

use super::operate;
use crate::namespace::outbox;
use crate::{
    command::Grant,
    namespace::session,
    tables::{
        rows::OpenRow,
        txn::{Rows, Txn},
    },
};
use dfs_proto::session::late::OutboxChange;
use dfs_proto::{
    change::{Change, Changed},
    error::FsError,
    id::SessionId,
    session::{batch::Deferred, redo::Redo},
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

/// How far a change's time may lie before and after the master's. A batch may have waited for long.
const EARLY_MAX_NS: i128 = 600_000_000_000;
pub(crate) const LATE_MAX_NS: i128 = 1_000_000_000;

/// Applies `changes` and returns the final attributes of the modified inodes. On an error the caller
/// must discard the transaction.
pub fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    session: SessionId,
    changes: &[Deferred],
) -> Result<Changed, FsError> {
    let mut ids = session::replace_ids(txn, session, None)?;
    let (mut modified, mut checked) = (BTreeMap::new(), BTreeSet::new());
    let (earliest, latest) = (now.as_nanos() - EARLY_MAX_NS, now.as_nanos() + LATE_MAX_NS);
    for deferred in changes {
        // Its span has admitted the file, which needs only an ordinary write lease.
        let is_redo = matches!(deferred.change, Change::Redo(Redo::Log(_)));
        let grant = match is_redo {
            true => Grant::Nothing,
            false => admit(deferred, ids.as_mut())?,
        };
        // The kernel already has this time. Another one would make git treat the file as changed.
        let time = Timestamp::from_nanos(deferred.time.as_nanos().clamp(earliest, latest));
        for attr in operate(txn, time, session, &deferred.change, &grant)?.attrs() {
            let inode = attr.inode;
            modified.insert(inode, attr.clone());
            if !is_redo
                && checked.insert(inode)
                && !txn
                    .row::<OpenRow>((session, inode))?
                    .is_some_and(|open| open.deferring)
            {
                return Err(invalid("modifies an inode without its write lease"));
            }
        }
    }
    session::replace_ids(txn, session, ids)?;
    if let Some(last) = changes.iter().rev().find_map(|deferred| deferred.inode) {
        outbox::edit(txn, session, |row| _ = outbox::take_id(row, last))?;
    }
    Ok(Changed::Committed(modified.into_values().collect()))
}

/// Checks that a change can be deferred, and takes the id of its new inode from `ids`.
pub(crate) fn admit(deferred: &Deferred, ids: Option<&mut Range<u64>>) -> Result<Grant, FsError> {
    match (&deferred.change, deferred.inode) {
        (change, _) if change.renames_unnamed().is_some() => Err(invalid("cannot be deferred")),
        (Change::Make { .. }, Some(inode)) => {
            let ids = ids.filter(|ids| ids.contains(&inode.0));
            let ids = ids.ok_or_else(|| invalid("uses an inode id that is not leased"))?;
            ids.start = inode.0 + 1;
            Ok(Grant::Deferring(inode))
        }
        // The bytes were acknowledged before any quota was set.
        (Change::Commit { durable: false, .. }, None) => Ok(Grant::Refill),
        (Change::SetAttr { set, .. }, None) if set.size.is_none() => Ok(Grant::Nothing),
        (
            Change::Link { .. }
            | Change::Unlink { .. }
            | Change::Rmdir { .. }
            | Change::Remove { .. }
            | Change::Rename { .. }
            | Change::Outbox(OutboxChange::Sent(_)),
            None,
        ) => Ok(Grant::Nothing),
        _ => Err(invalid("cannot be deferred")),
    }
}

fn invalid(fault: &str) -> FsError {
    FsError::Invalid(format!("a change in the batch {fault}"))
}
