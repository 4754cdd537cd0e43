//! Background work of write-behind: sends the batches, answers recalls and returns idle leases.
//!
//! One batch is in flight at a time. If it is refused, or blocks other clients, the whole window
//! moves to the backlog. The master thus keeps a prefix of the acknowledged changes (W3).

use super::{
    late,
    send::{RETRY_INTERVAL, Stored, send},
};
use crate::{
    error::Error,
    file::{
        core::Core,
        flush::Progress,
        send::{self, Backoff},
        table::{CLOSE_MAX, Table, scan_interval},
    },
    link::{Reply, Session},
    outbox::Entry,
};
use dfs_proto::{
    attr::Attr,
    change::Change,
    error::FsError,
    id::InodeId,
    session::{
        DRAIN_STALLED,
        batch::Deferred,
        late::{OutboxChange, Step},
    },
    timing::CLOSE_DELAY,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// Maximum time without progress for which a drain delays later recalls.
const DRAIN_WAIT: Duration = Duration::from_secs(2);
/// How long a batch tries to store its content before it may become late. This covers a failover
/// to other minions, and disks that are full for a moment.
const STORE_WAIT: Duration = Duration::from_secs(5);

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
            () = late::fence(core, table, &session) => {}
            () = late::deliver(core, table, &session) => {}
        }
    }
}

/// Runs beside the answer to a recall, and interrupts a window that delays it without progress for a
/// session term. Never returns.
pub(crate) async fn limit_recall(core: &Core, session: &Session) {
    let applied = || session.window.lock().queue.applied();
    let mut progress = Progress::new(core, applied());
    loop {
        let since = session.window.lock().queue.since();
        let is_old = since.is_some_and(|at| at + STORE_WAIT <= core.now());
        if progress.stalled_for(applied()) >= session.timing.session && is_old {
            tracing::warn!(
                "deferred changes will be sent late: they cannot be stored, and other clients wait"
            );
            core.master.interrupt(session);
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Answers a `Drain`. Returns when the window is sent, or the master knows that it is not.
pub(crate) async fn drain(core: &Core, session: &Session, release: bool) {
    let window = &session.window;
    window.end_span();
    if release {
        window.update_leases(|leases| leases.release_all());
    }
    let Some(last) = window.unapplied(None) else {
        return;
    };
    let reported = async {
        loop {
            Progress::until_stalled(core, || window.lock().queue.applied(), || DRAIN_WAIT).await;
            if core.master.committed(session, DRAIN_STALLED).await {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = session.ended.cancelled() => {}
        () = window.applied(last) => {}
        () = reported => {}
    }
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

/// Sends batches. Never returns.
async fn send_all(core: &Core, table: &Table, session: &Arc<Session>) {
    let backlog = &core.master.backlog;
    loop {
        let round = backlog.round();
        tokio::select! {
            biased;
            () = backlog.until(|backlog| backlog.round() > round) => {}
            Err(error) = send_round(core, table, (session, round)) => if backlog.round() == round {
                tracing::warn!("deferred changes will be sent late: {error}");
                match error {
                    Error::Refused(FsError::TooFewMinions { .. }) => send::interrupt(core, session).await,
                    _ => core.master.interrupt(session),
                }
            },
        }
    }
}

async fn send_round(
    core: &Core,
    table: &Table,
    (session, round): (&Arc<Session>, u64),
) -> Result<(), Error> {
    loop {
        let (batch, last) = session.window.next_batch(&*core.clock).await;
        let request = |steps: Vec<Step>, synced: Vec<_>| {
            let synced = (!synced.is_empty()).then(|| Change::Commit {
                files: Vec::new(),
                synced,
                durable: false,
            });
            let reports = synced
                .into_iter()
                .chain([Change::Outbox(OutboxChange::Sent(last))]);
            let reports = reports.map(|change| Deferred {
                time: core.master.now(),
                inode: None,
                change,
            });
            session.window.sent.send_replace(last);
            core.master.batch(
                (session, round),
                reports
                    .chain(steps.into_iter().map(|step| step.deferred))
                    .collect(),
            )
        };
        let (since, mut backoff) = (Instant::now(), Backoff::default());
        let (reply, stored) = loop {
            let error = match send((core, table), session, &batch, request).await {
                Ok(sent) => break sent,
                Err(error) => error,
            };
            // All other changes of the client wait meanwhile.
            let limit = match error {
                Error::Refused(FsError::TooFewMinions { .. }) => session.timing.lease,
                Error::Refused(FsError::NoSpace(_) | FsError::ReadOnly(_)) => STORE_WAIT,
                _ => Duration::ZERO,
            };
            if since.elapsed() >= limit {
                return Err(error);
            }
            backoff.pause(core, error.to_string()).await;
        };
        let index = reply.source.index;
        if batch.iter().any(|entry| entry.redone().is_some()) {
            // Only a group of masters has spans, and it syncs each change.
            core.master.note_log_synced(index);
        }
        settle(core, table, (&batch, last), reply, stored);
        session.window.note_applied(last, index);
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
        match &entry.step.deferred.change {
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
        core.master.open_outbox(session).await;
        // The leases protect late changes until their delivery.
        core.master.backlog.until_clear_for(&[]).await;
        close_directories(core, session).await;
    }
}

/// Closes the directories that are released or idle now.
pub(super) async fn close_directories(core: &Core, session: &Session) {
    loop {
        let _no_acquisition = core.closing.read().await;
        let inodes = session
            .window
            .lock()
            .leases
            .take_closable(CLOSE_MAX, core.now());
        if inodes.is_empty() {
            return;
        }
        let close = Change::Close {
            inodes: inodes.clone(),
        };
        if let Err(error) = core.master.change(session, close).await {
            tracing::debug!("could not close directories at the master: {error}");
            return session.window.lock().leases.close_later(inodes);
        }
    }
}
