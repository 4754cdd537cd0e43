//! Continues after an interruption: collects the files' dirty data, and resumes the files after its
//! delivery. If the session has ended, they move to the next one.

use super::late::learn_places;
use crate::{
    cache::DiskCache,
    error::Error,
    file::{File, core::Core, table::Table},
    link::{Reply, Session, Source},
    outbox::{Backlog, Entry},
};
use dfs_proto::{change::Changed, error::FsError};
use futures::future::join_all;
use std::{sync::Arc, time::Duration};
use tokio::{task::coop::unconstrained, time::sleep};

/// Opens a session after the `ended` one, however long that takes.
pub(super) async fn next_session(core: &Core, table: &Table, ended: &Session) -> Arc<Session> {
    learn_places(core, table);
    let mut logged = None;
    let session = loop {
        let error = match core.master.session().await {
            Ok(session) => break session,
            Err(error) => error,
        };
        if logged.as_ref() != Some(&error) {
            tracing::warn!("cannot open a session; retrying: {error}");
        }
        if let Error::Refused(FsError::Denied(_)) = error {
            // A revoked client gets no session, so its open files must not wait for one.
            collect(core, table, ended, core.master.backlog.round());
            table.all().iter().for_each(|file| drop_file(table, file));
            core.fetcher
                .disk
                .get()
                .into_iter()
                .for_each(DiskCache::erase);
            core.master.is_denied.send_replace(true);
        }
        logged = Some(error);
        sleep(Duration::from_secs(1)).await;
    };
    let earlier = table
        .all()
        .into_iter()
        .filter(|file| file.session().id != session.id);
    earlier.for_each(|file| file.doubt_unsynced());
    core.fetcher.forget_all();
    core.blocks.forget_all_but(&session);
    session
}

/// Completes the present round. Recalls wait meanwhile, so that their senders see the late changes.
pub(super) async fn complete_round(core: &Core, table: &Table, session: &Arc<Session>) {
    let (backlog, round) = (&core.master.backlog, core.master.backlog.round());
    backlog.until(|backlog| backlog.fenced() >= round).await;
    core.grants.recall();
    // After a power loss, other clients may have reused data versions.
    core.listings.forget_all();
    core.forget_names().await;
    core.attrs.doubt_all_pages();
    let files = table.all();
    // Under tokio's budget, each poll of all files would advance only 128 of them.
    let are_recalled = unconstrained(join_all(files.iter().map(|file| file.recall_pages()))).await;
    let is_stalled =
        !core.blocks.starved().is_empty() || files.iter().any(|file| file.is_refused());
    if is_stalled && !files.iter().any(|file| file.has_lost_lock()) {
        let (blocked, all) = (backlog.blocked(), files.iter().zip(&are_recalled));
        let free =
            all.filter(|(file, is_recalled)| **is_recalled && !blocked.contains(&file.inode));
        let checks = Vec::from_iter(free.map(|(file, _)| file.spare_pages(round)));
        unconstrained(join_all(checks)).await;
    }
    collect(core, table, session, round);
    for (file, is_recalled) in files.iter().zip(are_recalled) {
        // A dirty page that remains in the kernel would pass unchecked.
        if !is_recalled && file.may_be_mapped() && !backlog.affects(file.inode) {
            drop_file(table, file);
        }
    }
    resume_files(core, table, session).await;
    tokio::select! {
        biased;
        () = backlog.until(Backlog::is_interrupted) => {}
        () = backlog.until_clear_for(&[]) => {}
    }
}

/// Moves the dirty data of all files to the backlog, unless a later round has begun.
pub(crate) fn collect(core: &Core, table: &Table, session: &Session, round: u64) {
    let (backlog, mut window) = (&core.master.backlog, session.window.lock());
    if backlog.round() != round || !backlog.is_interrupted() {
        return;
    }
    let (files, affected) = (table.all(), backlog.blocked());
    let open = files.iter().filter(|file| !file.is_idle());
    let open = open.map(|file| file.inode).collect();
    let (writes, _records): (Vec<_>, Vec<_>) = files
        .iter()
        .filter(|file| file.is_before(round))
        .map(|file| file.collect(affected.contains(&file.inode)))
        .unzip();
    let mut writes: Vec<Entry> = writes.into_iter().flatten().collect();
    writes.sort_by_key(|entry| (entry.step.deferred.time, entry.step.subject));
    for entry in &mut writes {
        (entry.origin, entry.step.number) =
            (session.id, window.queue.skip(core.master.lease.abandoned()));
        core.master.lease.abandon(entry.step.number);
    }
    let places = backlog.unsent().places;
    backlog.note_unlocked(round, table.unlocked(&places, File::is_between_sessions));
    // In a session that continues, the table retains a lost file until it is closed.
    let is_new = |file: &File| file.check_lost().is_ok() || file.session().ended.is_cancelled();
    let mut unlocked = files;
    unlocked.retain(|file| file.has_lost_lock() && is_new(file));
    if !unlocked.is_empty() {
        table.lose_journals(&places, &unlocked);
    }
    for file in unlocked {
        tracing::warn!(inode = %file.inode, "open file lost: another mount may have its lock");
        drop_file(table, &file);
    }
    backlog.collect(round, writes, &open);
}

fn drop_file(table: &Table, file: &Arc<File>) {
    file.lose();
    match file.session().ended.is_cancelled() {
        true => table.forget(file),
        false => table.let_go(file.inode),
    }
}

/// Resumes the late files of which the backlog has no changes.
pub(super) async fn resume_files(core: &Core, table: &Table, session: &Arc<Session>) {
    let (backlog, round) = (&core.master.backlog, core.master.backlog.collected());
    let mut files = table.all();
    files.retain(|file| !backlog.affects(file.inode) && !file.resume(round));
    for file in files {
        if backlog.is_interrupted() {
            return;
        }
        if file.check_lost().is_err() || file.has_lost_lock() || table.lose_if_idle(&file) {
            drop_file(table, &file);
            continue;
        }
        let open = File::plain_open(file.inode);
        let opened = loop {
            match core.master.change(session, open.clone()).await {
                // The master may be down for longer than the operation timeout.
                Err(Error::TimedOut { .. }) => {}
                opened => break opened,
            }
        };
        match opened {
            Ok(Reply {
                source,
                answer: Changed::Opened(view),
                ..
            }) => {
                let unleased = Source {
                    stamp: None,
                    ..source
                };
                core.attrs.learn(&view.attr, unleased, core.now());
                match file.lose_if_superseded() {
                    true => drop_file(table, &file),
                    false => file.move_to((session.clone(), round), view, source.index),
                }
            }
            // The move continues in the next session.
            Ok(_) | Err(Error::SessionLost) => return,
            Err(error) => {
                tracing::warn!(inode = %file.inode, "open file lost: reopening failed: {error}");
                drop_file(table, &file);
            }
        }
    }
}
