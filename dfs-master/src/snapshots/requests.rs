//! Admin requests that take, list and trim snapshots.

use super::{
    claims::{Claim, Claimed, Purpose},
    polled::REPLY_AFTER,
    state::SnapshotState,
};
use dfs_host::{report::Problem, task};
use dfs_meta::{
    command::{Act, HistoryChange},
    snapshots::{
        forget::{Search, Step},
        pins, query,
    },
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Alarm, Asker, Erased, Erasing, PastEntries, RETAINED_MAX, Retention, Subject},
    time::Timestamp,
};
use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedMutexGuard, watch},
    time::timeout,
};

/// Removes as many dead extents as one periodic step, and collects no block.
const TRIM: Act = Act::CollectGarbage {
    before: Timestamp::EPOCH,
    blocks_max: 0,
    rows_max: 4096,
};
/// Maximum wait for an undo or another forget.
const LOCK_WAIT: Duration = Duration::from_secs(5);

pub(super) fn unavailable(error: impl ToString) -> FsError {
    FsError::Unavailable(error.to_string())
}

/// Takes a snapshot after the mounts have sent their deferred changes.
pub(crate) async fn take_snapshot(snapshots: &SnapshotState) -> Result<(), FsError> {
    snapshots.sessions.drain_all().await?;
    snapshots.change_history(HistoryChange::Snapshot).await
}

pub(super) async fn lock(snapshots: &SnapshotState) -> Result<OwnedMutexGuard<()>, FsError> {
    let lock = timeout(LOCK_WAIT, Arc::clone(&snapshots.lock).lock_owned()).await;
    lock.map_err(|_| unavailable("an undo or forget is running; try again when it has ended"))
}

/// Claims a tree for a forget. A job that reads its past would miss names, or bring forgotten ones back.
async fn claim(snapshots: &Arc<SnapshotState>, subject: &Subject) -> Result<Claimed, FsError> {
    super::undo::inherit(snapshots).await?;
    let claim = Claim::new(Purpose::Forget, subject.clone(), None);
    let claimed = snapshots
        .claims
        .take(&snapshots.reader, claim, LOCK_WAIT)
        .await?;
    claimed.ok_or_else(|| {
        unavailable("an undo, clone or forget is running in this tree; try again when it has ended")
    })
}

pub(crate) async fn set_retention(
    snapshots: &SnapshotState,
    retention: Retention,
) -> Result<(), FsError> {
    if retention.minutes.max(retention.hours).max(retention.days) > RETAINED_MAX {
        let why = format!("a retention has at most {RETAINED_MAX} snapshots of each kind");
        return Err(FsError::Invalid(why));
    }
    let _lock = lock(snapshots).await?;
    snapshots
        .change_history(HistoryChange::Retain(retention))
        .await?;
    tracing::info!(%retention, "the retention of snapshots was set");
    snapshots
        .change_history(HistoryChange::Expire(retention))
        .await
}

/// The versions of a name, or a page of a directory's removed names.
pub(crate) async fn list(
    snapshots: &SnapshotState,
    asker: &Asker,
    subject: &Subject,
    mut after: Option<Name>,
) -> Result<PastEntries, FsError> {
    let (asker, Subject { directory, name }) = (asker.clone(), subject.clone());
    let listed = snapshots.scan(move |reader| {
        if let Some(name) = &name {
            return query::states(&reader.view_tables(), &asker, directory, name);
        }
        let mut entries = Vec::new();
        loop {
            after = query::removed(
                &reader.view_tables(),
                &asker,
                directory,
                after,
                &mut entries,
            )?;
            // A page ends at a listed name, because the user may not be allowed to learn another.
            if after.is_none() || !entries.is_empty() {
                let next = after.and(entries.last().map(|last| last.name.clone()));
                return Ok(PastEntries { entries, next });
            }
        }
    });
    listed.await
}

/// Deletes the versions that [`Search::new`] describes. The work continues if the caller leaves.
async fn forget(
    (snapshots, claimed): (Arc<SnapshotState>, Claimed),
    places: Vec<(InodeId, Range<u32>)>,
    name: Option<Name>,
    asker: &Asker,
    progress: impl Fn(u64) + Send + 'static,
) -> Result<Erased, FsError> {
    let lock = lock(&snapshots).await?;
    let owner = asker.limited().map(|user| user.uid);
    let is_limited = owner.is_some() || asker.root != InodeId::ROOT;
    let work = task::spawn(async move {
        let _held = (lock, claimed);
        snapshots.sessions.drain_patiently().await?;
        let (row, mut changed) = (snapshots.pins()?, BTreeSet::new());
        let mut search = Search::new(places, name, owner).sparing(row.spared(is_limited));
        loop {
            let stepped = snapshots.scan(move |reader| {
                let view = reader.view_tables();
                let step = search.step(&view)?;
                if let Step::Delete(keys) = &step {
                    changed.extend(pins::names_with(&view, keys)?);
                }
                Ok((search, changed, step))
            });
            let step;
            (search, changed, step) = stepped.await?;
            progress(search.files());
            match step {
                Step::Delete(keys) if keys.is_empty() => {}
                Step::Delete(keys) => {
                    snapshots
                        .change_history(HistoryChange::Forget(keys))
                        .await?
                }
                Step::Trim => drop(snapshots.act(TRIM).await?),
                Step::Done(forgotten) => {
                    snapshots.settled().await?;
                    return Ok(Erased {
                        forgotten,
                        changed: changed.into_iter().collect(),
                        spared: search.spared(),
                        has_offsite: row.offsite.is_some(),
                    });
                }
            }
        }
    });
    work.await.map_err(unavailable)?
}

/// Forgets a subject, or the path `below` it, in every directory that has had its path. `progress` gets the
/// number of files so far.
pub(crate) async fn forget_as(
    snapshots: Arc<SnapshotState>,
    asker: Asker,
    subject: Subject,
    below: Vec<Name>,
    progress: impl Fn(u64) + Send + 'static,
) -> Result<Erased, FsError> {
    let mut path: Vec<Name> = subject.name.iter().cloned().chain(below).collect();
    let (name, directory) = (path.pop(), subject.directory);
    let found = snapshots.scan(move |reader| {
        let view = reader.view_tables();
        let mut places = query::places(&view, &asker, directory)?;
        if !path.is_empty() {
            places =
                query::earlier_directories(&view, asker.root, &[&asker.path[..], &path].concat())?;
        }
        Ok((places, asker))
    });
    let (places, asker) = found.await?;
    let claimed = claim(&snapshots, &subject).await?;
    forget((snapshots, claimed), places, name, &asker, progress).await
}

/// Begins [`forget_as`] unless it runs under this token, and waits briefly for its end.
pub(crate) async fn poll_forget(
    snapshots: &Arc<SnapshotState>,
    asker: Asker,
    (subject, below): (Subject, Vec<Name>),
    token: u64,
) -> Result<Erasing, FsError> {
    let id = (&asker, token);
    let mut state = snapshots.forgets.lock().get(id, snapshots.now(), |_| {
        let (result, state) = watch::channel(Ok(Erasing::Running(0)));
        let count = result.clone();
        let progress = move |files| drop(count.send(Ok(Erasing::Running(files))));
        let work = forget_as(
            Arc::clone(snapshots),
            asker.clone(),
            subject,
            below,
            progress,
        );
        task::spawn(async move { drop(result.send(work.await.map(Erasing::Done))) });
        state
    })?;
    let has_ended = |state: &Result<_, _>| !matches!(state, Ok(Erasing::Running(_)));
    drop(timeout(REPLY_AFTER, state.wait_for(has_ended)).await);
    let answer = state.borrow().clone();
    if has_ended(&answer) {
        snapshots.forgets.lock().end(id);
    }
    answer
}

/// The alarm for a master whose disk is too full for snapshots.
pub(crate) fn alarm(snapshots: &SnapshotState) -> Result<Option<Alarm>, FsError> {
    let is_wanted = snapshots.history_rows()?.0.retention != Retention::NONE;
    let is_paused = is_wanted && snapshots.are_snapshots_paused()?;
    Ok(is_paused.then(|| Problem::SnapshotsPaused {}.alarm()))
}
