//! Admin requests that take, list, trim, measure and compare snapshots.

use super::state::{Claim, Claimed, Paused, Purpose, REPLY_AFTER, SnapshotState};
use crate::{leader_base::paths, space::count_at_once};
use bytes::Bytes;
use dfs_host::{
    report::{Problem, snapshot_time},
    task, threads,
};
use dfs_meta::{
    command::{Act, SnapshotChange},
    reader::Reader,
    snapshots::{
        diff::{Comparison, PRESENT, Side},
        forget::{Search, Step},
        pins, query,
        space::{SpaceChange, by_cause, by_directory},
    },
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{
        Alarm, Asker, CauseSpace, DiffPage, DiffRequest, DiffSide, Difference, DirectorySpace,
        Erased, Erasing, RETAINED_MAX, RemovedNames, Retention, SnapshotEntries, Subject,
    },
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
    snapshots.change_snapshots(SnapshotChange::Snapshot).await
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
        .change_snapshots(SnapshotChange::Retain(retention))
        .await?;
    tracing::info!(%retention, "the retention of snapshots was set");
    snapshots
        .change_snapshots(SnapshotChange::Expire(retention))
        .await
}

/// The versions of a name.
pub(crate) async fn versions(
    snapshots: &SnapshotState,
    asker: Asker,
    Subject { directory, name }: Subject,
) -> Result<SnapshotEntries, FsError> {
    let name = name.ok_or_else(|| FsError::Invalid("only a name has versions".to_owned()))?;
    let states =
        move |reader: &Reader| query::states(&reader.view_tables(), &asker, directory, &name);
    snapshots.scan(states).await
}

/// The removals of a name, or a page of those in a directory.
pub(crate) async fn removed(
    snapshots: &SnapshotState,
    asker: Asker,
    subject: Subject,
    mut after: Option<Name>,
) -> Result<RemovedNames, FsError> {
    let listed = snapshots.scan(move |reader| {
        let mut all = Vec::new();
        loop {
            after = query::removed(&reader.view_tables(), &asker, &subject, after, &mut all)?;
            // A page ends at a listed name, because the user may not be allowed to learn another.
            if after.is_none() || !all.is_empty() {
                let next = after.and(all.last().map(|last| last.name.clone()));
                return Ok(RemovedNames { all, next });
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
                        .change_snapshots(SnapshotChange::Forget(keys))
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
async fn forget_as(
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

/// Lists the old contents by directory, from a fresh checkpoint.
pub(crate) async fn directories(snapshots: &SnapshotState) -> Result<Vec<DirectorySpace>, FsError> {
    snapshots.checkpoint().await?;
    let reader = snapshots.reader.clone();
    let listed = threads::blocking(move || by_directory(&reader.stored()?));
    Ok(listed.await.map_err(unavailable)??)
}

/// Lists the old rows by cause, from the checkpoint that [`directories`] has just written.
pub(crate) async fn causes(snapshots: &SnapshotState) -> Result<Vec<CauseSpace>, FsError> {
    let reader = snapshots.reader.clone();
    let listed = threads::blocking(move || by_cause(&reader.stored()?));
    Ok(listed.await.map_err(unavailable)??)
}

/// Sets or removes a directory's exclusion. A small tree is updated immediately.
pub(crate) async fn exclude(
    snapshots: &SnapshotState,
    directory: InodeId,
    is_excluded: bool,
) -> Result<(), FsError> {
    let change = SnapshotChange::Space(SpaceChange::Exclude(directory, is_excluded));
    snapshots
        .sessions
        .change_rule(Act::Snapshots(change))
        .await?;
    tracing::info!(%directory, is_excluded, "a snapshot policy was changed");
    count_at_once(&snapshots.space).await;
    Ok(())
}

/// The paths of the directories with an exclusion of their own.
pub(crate) async fn excluded(snapshots: &SnapshotState) -> Result<Vec<Bytes>, FsError> {
    let directories = snapshots.snapshot_space_row()?.excluded;
    let paths = paths::of_directories(snapshots, directories).await?;
    Ok(paths.into_values().collect())
}

/// The paths of one step. Each may cost a disk read before the index gets its first turn.
const STEP_PATHS: usize = 32;
/// A page ends after about this many bytes.
const PAGE_BYTES: usize = 64 << 10;
/// The memory that all comparisons share. A new one gets half of the rest, but at least the minimum.
const SHARED_BYTES: usize = 64 << 20;
const OWN_BYTES_MIN: usize = 128 << 10;

/// Finds a snapshot by its name in `.snapshot`.
fn side(snapshots: &SnapshotState, side: &DiffSide) -> Result<Side, FsError> {
    let mut snapshot = PRESENT;
    if let Some(name) = &side.snapshot {
        let named = snapshots
            .pins()?
            .named
            .into_iter()
            .find(|one| one.name == *name);
        let mut all = snapshots.history_rows()?.0.snapshots.into_iter();
        let timed =
            all.rfind(|one| !one.is_base && snapshot_time(one.time).as_bytes() == name.as_bytes());
        let found = named
            .map(|one| one.snapshot)
            .or(timed.map(|one| one.number));
        snapshot =
            found.ok_or_else(|| FsError::NotInSnapshot("the snapshot has expired".to_owned()))?;
    }
    let past_names = side.past_names as usize;
    Ok(Side {
        snapshot,
        past_names,
    })
}

/// Answers one call.
pub(crate) async fn page(
    snapshots: &SnapshotState,
    asker: Asker,
    request: DiffRequest,
) -> Result<DiffPage, FsError> {
    // The command asks in this way whether a relay and its master know the call.
    if request == DiffRequest::default() {
        return Ok(DiffPage::default());
    }
    let id = (&asker, request.token);
    let state = snapshots
        .comparisons
        .lock()
        .get(id, snapshots.now(), |others| {
            let left = SHARED_BYTES.saturating_sub(others.iter().map(|(bytes, _)| bytes).sum());
            (OWN_BYTES_MIN.max(left / 2), Paused::default())
        })?;
    let page = advance(snapshots, asker.clone(), request, state).await;
    if !page.as_ref().is_ok_and(|page| page.has_more) {
        snapshots.comparisons.lock().end(id);
    }
    page
}

async fn advance(
    snapshots: &SnapshotState,
    asker: Asker,
    mut request: DiffRequest,
    (bytes_max, paused): (usize, Paused),
) -> Result<DiffPage, FsError> {
    // After a lost reply, the request is not the expected one.
    let known = paused.lock().take().filter(|(next, _)| *next == request);
    let mut comparison = match known {
        Some((_, comparison)) => comparison,
        None => {
            // Deferred changes belong to the present, whose permissions also guard the past.
            let (root, path) = (asker.root, asker.path.clone());
            let top = move |reader: &Reader| {
                let found = path.iter().try_fold(root, |at, name| {
                    reader
                        .lookup(at, name)
                        .map(|found| found.answer.inode)
                        .or(Err(at))
                });
                found.unwrap_or_else(|nearest| nearest)
            };
            snapshots.sessions.drain_tree(top).await?;
            let ([from, to], after) = (&request.sides, request.after.clone());
            let sides = [side(snapshots, from)?, side(snapshots, to)?];
            let begun = snapshots.scan(move |reader| {
                Comparison::new(
                    &reader.view_tables(),
                    asker,
                    sides,
                    after.as_deref(),
                    bytes_max,
                )
            });
            begun.await?
        }
    };
    let clock = snapshots.host.clock.clone();
    let work = snapshots.scan(move |reader| {
        let (until, mut page, mut bytes) =
            (clock.monotonic() + REPLY_AFTER, DiffPage::default(), 0);
        loop {
            comparison.step(&reader.view_tables(), STEP_PATHS)?;
            bytes += comparison.found.iter().map(size).sum::<usize>();
            page.differences.append(&mut comparison.found);
            page.has_more = !comparison.is_done();
            if !page.has_more || bytes >= PAGE_BYTES || clock.monotonic() >= until {
                break;
            }
        }
        page.compared = std::mem::take(&mut comparison.compared);
        request.pass(&page);
        *paused.lock() = Some((request, comparison));
        Ok(page)
    });
    work.await
}

fn size(difference: &Difference) -> usize {
    let names = difference.path.iter();
    names.fold(3, |bytes, name| bytes + 2 + name.as_bytes().len())
}
