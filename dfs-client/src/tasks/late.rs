//! Delivers the backlog: changes that no lease covers any more (W6).

use super::send::{RETRY_INTERVAL, send};
use crate::{
    error::Error,
    file::{core::Core, table::Table},
    link::{Session, Wait},
    outbox::{Backlog, Entry, Places, Stall, Unsent},
};
use dfs_proto::{
    attr::FileKind,
    change::{Change, Changed},
    error::FsError,
    id::{InodeId, SessionId},
    session::late::{Late, OutboxChange, Place, STEPS_MAX, SetAside},
    wire::MESSAGE_BYTES_MAX,
};
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// How long calls wait for changes that the cluster has no space for. They fail with ENOSPC afterwards.
const SPACE_WAIT: Duration = Duration::from_secs(30);
/// The longest pause between attempts that the master refuses. Each one stores the content again.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// An upper bound of the encoded extents of one segment.
const SEGMENT_BYTES: usize = 64;

/// The places that the cache knows, even from expired entries.
pub(super) fn cached_places(core: &Core) -> impl Fn(InodeId) -> Option<Place> {
    let names = core.attrs.places();
    move |inode| {
        let (parent, name) = names.get(&inode)?.clone();
        let directory = core
            .attrs
            .old_attr(inode)
            .filter(|attr| attr.kind == FileKind::Directory);
        Some(Place {
            parent,
            name,
            permissions: directory.map(|attr| (attr.mode, attr.uid, attr.gid)),
        })
    }
}

/// Records the places of unsent changes, before the cache learns of newer work.
pub(crate) fn learn_places(core: &Core, table: &Table) {
    core.master
        .backlog
        .learn_places(table.in_use(), cached_places(core));
}

/// Has the master fence each round, and retain the present content until its delivery. Never returns.
pub(super) async fn fence(core: &Core, table: &Table, session: &Session) {
    let backlog = &core.master.backlog;
    loop {
        backlog
            .until(|backlog| backlog.fenced() < backlog.round())
            .await;
        let round = backlog.round();
        learn_places(core, table);
        // The stamps of the late changes count the redo commits.
        session.window.until_ending(false).await;
        if !backlog.unsent().entries.is_empty() || table.all().iter().any(|file| file.is_unsent()) {
            report(core, session, OutboxChange::Pin).await;
        }
        if let Some(Changed::Held(files)) = report(core, session, OutboxChange::Resume).await {
            let unlocked = table.lose_locks(&backlog.unsent().places, files).await;
            backlog.note_unlocked(round, unlocked);
            backlog.note_fenced(round);
            // Until here, a successor must learn of the loss too.
            let is_done = |backlog: &Backlog| !backlog.is_interrupted() && !backlog.has_void();
            backlog
                .until(|backlog| backlog.round() > round || is_done(backlog))
                .await;
            if backlog.round() == round {
                report(core, session, OutboxChange::NoteLostLocks).await;
            }
        }
        backlog.note_fenced(round);
        backlog
            .until(|backlog| !backlog.is_pending() || backlog.round() > round)
            .await;
        if !backlog.is_pending() {
            report(core, session, OutboxChange::Unpin(session.id)).await;
        }
    }
}

/// Returns `None` for a refusal. The master then knows no lapses, or another round follows.
async fn report(core: &Core, session: &Session, change: OutboxChange) -> Option<Changed> {
    let (master, change) = (&core.master, Change::Outbox(change));
    loop {
        let round = master.backlog.fenced();
        match master.change_in((session, round), &change).await {
            Err(Error::TimedOut { .. }) => {}
            reply => return reply.ok().map(|reply| reply.answer),
        }
    }
}

/// Sends the backlog whenever it is complete. Never returns.
pub(super) async fn deliver(core: &Core, table: &Table, session: &Arc<Session>) {
    let (backlog, mut failed) = (&core.master.backlog, None);
    loop {
        backlog
            .until(|backlog| backlog.is_pending() && !backlog.is_interrupted())
            .await;
        let error = match deliver_next(core, table, session).await {
            Err(error) if !session.ended.is_cancelled() => error,
            Err(_) => return,
            Ok(()) => {
                failed = None;
                continue;
            }
        };
        let since: Instant = *failed.get_or_insert_with(|| {
            tracing::info!("late changes cannot be applied yet; retrying: {error}");
            Instant::now()
        });
        let stall = match &error {
            // The master seals the blocks of an earlier session.
            Error::Refused(FsError::SyncFirst(_) | FsError::TooFewMinions { .. }) => Stall::Waits,
            Error::Refused(FsError::NoSpace(_) | FsError::ReadOnly(_))
                if since.elapsed() < SPACE_WAIT =>
            {
                Stall::Waits
            }
            Error::Refused(
                FsError::NoSpace(_)
                | FsError::ReadOnly(_)
                | FsError::Denied(_)
                | FsError::QuotaOfBytes { .. }
                | FsError::QuotaOfInodes { .. },
            ) => Stall::Fails(error.clone()),
            // A program would take another refusal for a fact about its own call.
            Error::Refused(why) => Stall::Fails(FsError::Unavailable(why.to_string()).into()),
            _ => Stall::Waits,
        };
        let pause = match stall {
            Stall::Waits => RETRY_INTERVAL,
            Stall::Fails(_) => (since.elapsed() / 16).clamp(RETRY_INTERVAL, PAUSE_MAX),
        };
        if stall != Stall::Waits && backlog.refusal().is_none() {
            let paths = backlog.unsent().describe();
            tracing::error!("the changes of {paths} wait on this machine: {error}");
        }
        backlog.note_stall(stall);
        let _row = core.waits.write(Wait::Master {
            what: "the delivery of late changes",
            why: Some(error.to_string()),
        });
        sleep(pause).await;
    }
}

/// The first entries that have one origin and fit into a request. Void ones travel apart, because
/// the master sets aside all that follows them in a request.
fn next_request(
    Unsent {
        mut entries,
        places,
    }: Unsent,
) -> Unsent {
    let kind = |entry: &Entry| (entry.origin, entry.step.is_void);
    let runs =
        entries.chunk_by(|one, next| kind(one) == kind(next) && one.step.number < next.step.number);
    entries.truncate(runs.map(<[_]>::len).next().unwrap_or(0));
    let mut bytes = 0;
    let fitting = entries.iter().take(STEPS_MAX).take_while(|entry| {
        bytes += postcard::to_stdvec(&entry.step).map_or(0, |step| step.len())
            + entry.segments.len() * SEGMENT_BYTES;
        bytes <= MESSAGE_BYTES_MAX / 8 * 5
    });
    let rest = entries.split_off(Entry::count_whole(fitting));
    entries.iter_mut().for_each(|entry| entry.needs_sync = true);
    let mut request = Unsent {
        entries,
        places: Places::default(),
    };
    request
        .places
        .learn(request.inodes(), |inode| places.0.get(&inode).cloned());
    // This part must not apply if the rest has met newer work.
    let mut seen: BTreeSet<InodeId> = request.inodes();
    if let Some(first) = request.entries.first_mut() {
        for step in rest.iter().take(STEPS_MAX).map(|entry| &entry.step) {
            first
                .step
                .found
                .extend(step.found.iter().filter(|stamp| seen.insert(stamp.inode)));
            seen.extend(step.deferred.inode);
        }
    }
    if !rest.is_empty() {
        // The stamps of the next request would not match a directory with added names.
        let steps = request.entries.iter().chain(&rest).map(|entry| &entry.step);
        let names = steps.flat_map(|step| step.deferred.change.names());
        let directories = BTreeSet::from_iter(names.map(|(directory, _)| directory));
        for stamp in request
            .entries
            .iter_mut()
            .flat_map(|entry| &mut entry.step.found)
        {
            stamp.mtime.take_if(|_| directories.contains(&stamp.inode));
        }
    }
    request
}

async fn deliver_next(core: &Core, table: &Table, session: &Arc<Session>) -> Result<(), Error> {
    let is_open = |inode: &InodeId| table.get(*inode).is_some_and(|file| !file.is_idle());
    let sending = core.master.backlog.sending.lock().await;
    core.master.backlog.drop_removed(is_open);
    let (master, next) = (&core.master, next_request(core.master.backlog.unsent()));
    let Some(origin) = next
        .entries
        .first()
        .map(|entry| entry.origin)
        .filter(|_| !master.backlog.is_interrupted())
    else {
        return Ok(());
    };
    let request = |steps, synced| {
        let (places, open) = (
            Vec::from_iter(next.places.0.clone()),
            next.inodes().into_iter().filter(is_open).collect(),
        );
        let late = Late {
            origin,
            steps,
            places,
            synced,
            open,
            home: master.top.lock().0,
            below: None,
            squash: false,
        };
        async move { master.late(session, &late).await }
    };
    let aside = match send((core, table), session, &next.entries, request).await {
        Err(Error::Refused(FsError::Forfeited(numbers))) => {
            forfeit(core, table, (origin, &numbers)).await;
            return Ok(());
        }
        sent => sent?.0,
    };
    drop(sending);
    let (count, shown) = (
        next.entries.len(),
        aside.as_ref().map(|_| next.inodes()).unwrap_or_default(),
    );
    let is_void = next.entries.iter().all(|entry| entry.step.is_void);
    match &aside {
        None => tracing::info!("the late changes of {} are applied", next.describe()),
        Some(aside) => note_set_aside(core, table, next, aside).await,
    }
    // The master recalls nothing from the sender.
    master.lease.forget_all();
    core.listings.forget_all();
    core.forget_names().await;
    let has_met_newer_work = aside.is_some() && !is_void;
    master
        .backlog
        .remove(count, has_met_newer_work.then_some(origin));
    // The cache holder may have attributes that show changes which are set aside.
    shown
        .into_iter()
        .for_each(|inode| core.cache_holder.forget_attributes(inode));
    if origin != session.id
        && master
            .backlog
            .unsent()
            .entries
            .iter()
            .all(|entry| entry.origin != origin)
    {
        report(core, session, OutboxChange::Unpin(origin)).await;
    }
    Ok(())
}

/// Drops the changes in a lost volume, as a power cut would. The caller holds [`Backlog::sending`].
async fn forfeit(core: &Core, table: &Table, (origin, numbers): (SessionId, &[u64])) {
    let (master, mut dropped) = (&core.master, core.master.backlog.unsent());
    let mut unborn = BTreeSet::new();
    dropped.entries.retain(
        |Entry {
             origin: of, step, ..
         }| {
            // The master knows nothing of the inodes that these changes would have created.
            let directories = step
                .deferred
                .change
                .names()
                .into_iter()
                .map(|(parent, _)| parent);
            let is_lost = *of == origin && numbers.contains(&step.number)
                || directories
                    .chain([step.subject])
                    .any(|inode| unborn.contains(&inode));
            unborn.extend(step.deferred.inode.filter(|_| is_lost));
            is_lost
        },
    );
    tracing::warn!(
        "the unsynced changes of {} are dropped: another machine has taken over their volume",
        dropped.describe()
    );
    fail(core, table, &dropped);
    master.lease.forget_all();
    core.listings.forget_all();
    core.forget_names().await;
    let ids = BTreeSet::from_iter(
        dropped
            .entries
            .iter()
            .map(|one| (one.origin, one.step.number)),
    );
    master
        .backlog
        .drop_entries(|one| ids.contains(&(one.origin, one.step.number)));
    master.backlog.remove(0, None);
}

async fn note_set_aside(core: &Core, table: &Table, mut sent: Unsent, aside: &SetAside) {
    sent.entries
        .retain(|entry| entry.step.number >= aside.first);
    tracing::warn!(
        "the changes of {} are set aside; `dfs conflicts` lists them",
        sent.describe()
    );
    for (parent, name) in Vec::from_iter(sent.entries.iter().filter_map(|entry| entry.name())) {
        // A program that syncs the path finds another client's inode there.
        let found = core.master.applied_entry(parent, name).await.ok().flatten();
        core.master
            .lost
            .record_unapplied(found.map(|attr| attr.inode), core.now());
    }
    core.master
        .lost
        .record_set_aside(&sent.entries, &aside.folders);
    fail(core, table, &sent);
}

/// Reports changes that have not reached their place to their handles and directories.
fn fail(core: &Core, table: &Table, unsent: &Unsent) {
    let (master, subjects) = (
        &core.master,
        unsent.entries.iter().map(|entry| entry.step.subject),
    );
    let parents = subjects
        .clone()
        .filter_map(|inode| Some(unsent.places.0.get(&inode)?.parent));
    master
        .lost
        .record_unapplied(unsent.inodes().into_iter().chain(parents), core.now());
    for file in subjects
        .filter(|inode| master.backlog.affects(*inode))
        .filter_map(|inode| table.get(inode))
    {
        file.lose();
        table.let_go(file.inode);
    }
}
