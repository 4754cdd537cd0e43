//! Makes silent sessions dormant, and ends those that should no longer be retained.
//!
//! A dormant session costs its client nothing if it returns. A request that needs one of its write
//! leases or locks ends it at once.

use crate::{
    engine::{command::Act, leader::Leader},
    tables::rows::SessionRow,
};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
};
use std::time::Duration;

/// The silence after which a dormant session ends. A new leader counts from its own start.
const DORMANT_MAX: Duration = Duration::from_secs(24 * 3600);

/// Reviews all sessions.
pub(super) async fn expire(leader: &Leader, now: Duration) -> Result<(), FsError> {
    let table = &leader.sessions.table;
    let overdue = table.lock().overdue(now);
    for session in overdue {
        tracing::info!(%session, "session did not answer a write lease recall: fenced");
        leader.end_session(session).await?;
    }
    while let Some(session) = suspend_next(leader, now).await? {
        tracing::info!(%session, "session did not renew: dormant");
    }
    let dormant = table.lock().dormant(now);
    if dormant.is_empty() {
        return Ok(());
    }
    let rows = leader.reader.sessions(SessionId(0), usize::MAX)?;
    for (session, row) in rows.iter().filter(|(id, _)| dormant.contains(id)) {
        let silence = table.lock().silence(*session, now);
        let is_short = leader.space.grants.lock().is_short(now);
        let why = if silence > Some(DORMANT_MAX) {
            "was silent for a day"
        } else if rows
            .iter()
            .any(|(id, new)| id > session && replaces(new, row))
        {
            "was replaced by a new start of its client"
        } else if is_short && holds_removed_files(leader, *session)? {
            "held removed files while space was short"
        } else {
            continue;
        };
        tracing::info!(%session, "dormant session {why}: fenced");
        leader.end_session(*session).await?;
    }
    Ok(())
}

async fn suspend_next(leader: &Leader, now: Duration) -> Result<Option<SessionId>, FsError> {
    // A resuming session may be waiting for a slow log sync.
    let Ok(_in_order) = leader.sessions.dormancy.try_lock() else {
        return Ok(None);
    };
    let session = {
        let mut table = leader.sessions.table.lock();
        let Some(&session) = table.expired(now).first() else {
            return Ok(None);
        };
        table.suspend(session, now);
        session
    };
    leader.act(Act::Dormant(session, true)).await?;
    Ok(Some(session))
}

/// Whether `new` is a live session of the same mount as `old`.
fn replaces(new: &SessionRow, old: &SessionRow) -> bool {
    let is_same = (&new.host, &new.purpose, new.owner) == (&old.host, &old.purpose, old.owner);
    is_same && !old.host.is_empty() && !new.ended && !new.dormant
}

fn holds_removed_files(leader: &Leader, session: SessionId) -> Result<bool, FsError> {
    for inode in leader.reader.opens(session, InodeId(0), usize::MAX)? {
        let attr = leader.reader.getattr(inode)?.answer;
        if attr.links == 0 && attr.stored > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}
