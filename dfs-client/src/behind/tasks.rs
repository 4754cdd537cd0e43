//! Background work of write-behind: sends the batches, answers recalls and returns idle leases.
//!
//! One batch is in flight at a time. If it is refused, or blocks other clients, the whole window
//! moves to the backlog. The master thus keeps a prefix of the acknowledged changes (W3).

use super::send::{RETRY_INTERVAL, Stored, send};
use crate::{
    core::Core,
    link::{Entry, Reply, Session},
    table::{CLOSE_DELAY, CLOSE_MAX, Table, scan_interval},
};
use dfs_proto::{attr::Attr, change::Change, id::InodeId};
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout};

/// Serves the window of each session in turn.
pub(crate) async fn run(core: &Core, table: &Table) {
    loop {
        let Ok(session) = core.master.session().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        tokio::select! {
            biased;
            () = session.ended.cancelled() => {}
            () = send_all(core, table, &session) => {}
            () = close_released(core, &session) => {}
        }
    }
}

/// Runs beside the answer to a recall, and has a window set aside that delays it: after a lease term
/// if the master finds no minions for it, and otherwise after a session term. Never returns.
pub(crate) async fn limit_recall(core: &Core, session: &Session) {
    let since = Instant::now();
    sleep(session.timing.lease).await;
    loop {
        if core.blocks.is_starved() || since.elapsed() >= session.timing.session {
            session.window.overdue.notify_waiters();
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Moves a live session's window to the backlog, with the dirty data that builds on it.
pub(crate) fn set_aside(core: &Core, table: &Table, session: &Session) {
    let last = session.window.set_aside(&core.master.backlog, |last| {
        core.master.lease.forget_all();
        core.master.lease.abandon(last);
        table.lose_stranded(core);
    });
    session.window.note_set_aside(last);
}

/// Stops deferring changes of `inodes`, or of all for `None`, and waits until the master has them.
/// See [`limit_recall`].
pub(crate) async fn release(session: &Session, inodes: Option<&[InodeId]>) {
    let window = &session.window;
    window.update_leases(|leases| match inodes {
        Some(inodes) => inodes.iter().for_each(|inode| leases.release(*inode)),
        None => leases.release_all(),
    });
    let last = match inodes {
        Some(inodes) => inodes
            .iter()
            .filter_map(|inode| window.unapplied(Some(*inode)))
            .max(),
        None => window.unapplied(None),
    };
    if let Some(last) = last {
        session
            .ended
            .run_until_cancelled(window.applied(last))
            .await;
    }
}

/// Applies the changes that an earlier process has deferred, under its write leases.
pub(crate) async fn send_inherited(
    core: &Core,
    table: &Table,
    session: &Arc<Session>,
    entries: Vec<Entry>,
) -> Result<(), crate::error::Error> {
    let window = &session.window;
    for entry in entries {
        window.push(&mut window.lock(), entry, &[], std::time::Duration::ZERO);
    }
    while window.unapplied(None).is_some() {
        let (batch, last) = window.next_batch(&*core.clock).await;
        let (reply, _) = send(core, table, session, (&batch, last)).await?;
        window.note_applied(last, reply.source.index);
    }
    Ok(())
}

/// Sends batches until the session ends.
async fn send_all(core: &Core, table: &Table, session: &Arc<Session>) {
    loop {
        let (batch, last) = session.window.next_batch(&*core.clock).await;
        match send(core, table, session, (&batch, last)).await {
            Ok((reply, stored)) => {
                let index = reply.source.index;
                settle(core, table, (&batch, last), reply, stored);
                session.window.note_applied(last, index);
            }
            Err(_) if session.ended.is_cancelled() => return,
            Err(error) => {
                tracing::warn!("deferred changes are set aside for a replay: {error}");
                set_aside(core, table, session);
                core.listings.forget_all();
                core.forget_names().await;
            }
        }
    }
}

/// Replaces the predictions of an applied batch, which ends with change `last`.
fn settle(
    core: &Core,
    table: &Table,
    (batch, last): (&[Entry], u64),
    reply: Reply<Vec<Attr>>,
    stored: Stored,
) {
    let (source, now) = (reply.source, core.now());
    for (inode, sent) in stored {
        core.blocks.committed(&sent.extents, &[]);
        if let Some(file) = table.get(inode) {
            file.note_stored(&sent);
        }
    }
    for attr in &reply.answer {
        if let Some(file) = table.get(attr.inode) {
            file.settle(attr, last, source.index);
        }
        core.attrs.settle(attr, last, source, now);
    }
    let settle_name =
        |parent: &InodeId, name| core.attrs.settle_name(*parent, name, last, source.index);
    for entry in batch {
        match &entry.deferred.change {
            Change::Make { parent, name, .. }
            | Change::Link { parent, name, .. }
            | Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } => settle_name(parent, name),
            Change::Rename {
                parent,
                name,
                new_parent,
                new_name,
                ..
            } => {
                settle_name(parent, name);
                settle_name(new_parent, new_name);
            }
            _ => {}
        }
    }
}

/// Closes released and idle directories at the master, which ends their leases. Never returns.
async fn close_released(core: &Core, session: &Session) {
    loop {
        let interval = scan_interval(session.window.lock().leases.has_acquired());
        let _ = timeout(interval, session.window.closable.notified()).await;
        sleep(CLOSE_DELAY).await;
        loop {
            let _no_acquisition = core.closing.read().await;
            let inodes = session
                .window
                .lock()
                .leases
                .take_closable(CLOSE_MAX, core.now());
            if inodes.is_empty() {
                break;
            }
            let close = Change::Close {
                inodes: inodes.clone(),
            };
            if let Err(error) = core.master.change(session, close).await {
                tracing::debug!("could not close directories at the master: {error}");
                session.window.lock().leases.close_later(inodes);
                break;
            }
        }
    }
}
