//! Background work of write-behind: sends the batches, answers recalls and returns idle leases.
//!
//! One batch is in flight at a time. A refused batch ends the session, so that the master keeps a
//! prefix of the acknowledged changes (W3).

use crate::{
    core::Core,
    error::Error,
    link::{Entry, Reply, Session},
    table::{CLOSE_DELAY, CLOSE_MAX, IDLE_SCAN_INTERVAL, Table},
    write::{Owner, Sent},
};
use dfs_proto::{
    attr::Attr,
    change::{Change, CommitBytes, FileCommit},
    error::FsError,
    id::InodeId,
    session::batch::Deferred,
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// The pause after a failure to open a session or to reach the minions.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum sends of a batch's content, while the master keeps refusing its blocks.
const SENDS_MAX: u32 = 16;

/// Serves the window of each session in turn.
pub(crate) async fn run(core: &Core, table: &Table) {
    loop {
        let Ok(session) = core.master.session().await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        let error = tokio::select! {
            biased;
            () = session.ended.cancelled() => continue,
            error = send_all(core, table, &session) => error,
            () = close_released(core, &session) => continue,
        };
        if !session.ended.is_cancelled() {
            tracing::error!("deferred changes were refused; ending the session: {error}");
            core.master.end(&session);
        }
    }
}

/// Stops deferring changes of `inodes`, or of all for `None`, and waits until the master has them.
/// The master fences a session that takes too long.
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

/// Sends batches until one fails.
async fn send_all(core: &Core, table: &Table, session: &Arc<Session>) -> Error {
    loop {
        let (batch, last) = session.window.next_batch(&*core.clock).await;
        match send(core, session, &batch).await {
            Ok((reply, stored)) => {
                let index = reply.source.index;
                settle(core, table, (&batch, last), reply, stored);
                session.window.note_applied(last, index);
            }
            Err(error) => return error,
        }
    }
}

/// The location of each file's content.
type Stored = Vec<(InodeId, Sent)>;

/// Replicates the content in a batch, then has the master apply it.
async fn send(
    core: &Core,
    session: &Arc<Session>,
    batch: &[Entry],
) -> Result<(Reply<Vec<Attr>>, Stored), Error> {
    let mut sends = 0;
    loop {
        let mut changes: Vec<Deferred> = batch.iter().map(|entry| entry.deferred.clone()).collect();
        let stored = match store(core, session, batch, &mut changes).await {
            Err(error @ Error::TimedOut { .. }) => {
                tracing::warn!("closed files cannot be flushed; retrying: {error}");
                sleep(RETRY_INTERVAL).await;
                continue;
            }
            stored => stored?,
        };
        sends += 1;
        match core.master.batch(session, changes).await {
            Err(Error::Refused(
                FsError::BlockSealed { block, .. } | FsError::NotYourBlock(block),
            )) if sends < SENDS_MAX => {
                core.blocks.seal_soon(block);
            }
            reply => return Ok((reply?, stored)),
        }
    }
}

/// Appends the content of all files together, and puts the extents into their commits.
async fn store(
    core: &Core,
    session: &Arc<Session>,
    batch: &[Entry],
    changes: &mut [Deferred],
) -> Result<Stored, Error> {
    let (mut commits, mut segments, mut owner) = (Vec::<&mut FileCommit>::new(), Vec::new(), None);
    for (entry, deferred) in batch.iter().zip(changes) {
        if let (Some((bytes, policy)), Change::Commit { files, .. }) =
            (&entry.content, &mut deferred.change)
            && let Some(commit) = files.first_mut()
        {
            owner = Some(Owner {
                inode: commit.inode,
                policy: *policy,
            });
            segments.push((commit.inode, 0, bytes.clone()));
            commits.push(commit);
        }
    }
    let Some(owner) = owner else {
        return Ok(Vec::new());
    };
    let share = core.blocks.shared(owner.policy);
    let mut all = core
        .blocks
        .send(&share, session, owner, segments.clone(), false)
        .await?;
    let files = commits
        .into_iter()
        .zip(segments)
        .map(|(commit, (inode, _, bytes))| {
            let sent = all.split_to(bytes.len() as u64);
            // Programs such as git and compilers soon read what was just unpacked.
            core.fetcher.keep(&bytes, &sent.extents);
            commit.bytes = CommitBytes::Extents {
                extents: sent.extents.clone(),
                from_inline: None,
            };
            (inode, sent)
        });
    Ok(files.collect())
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
            | Change::Rmdir { parent, name } => settle_name(parent, name),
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
        let _ = timeout(IDLE_SCAN_INTERVAL, session.window.closable.notified()).await;
        sleep(CLOSE_DELAY).await;
        loop {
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
