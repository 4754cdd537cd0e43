//! Runs an undo: chooses its aim, counts its names, and restores them in steps under lease recalls.
//!
//! The tables record the aim, so a new leader continues a running undo.

use super::{clone, requests::unavailable, state::SnapshotState};
use crate::space::INODE_BYTES_MIN;
use dfs_host::{task, threads};
use dfs_meta::{
    command::{Act, HistoryChange},
    history::{
        Restore, job, partial_name,
        plan::{Plan, aim},
    },
    reader::Reader,
    tables::{
        rows::{Job, JobsRow, UndoRow, UndoneRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    mount::SNAPDIR,
    name::Name,
    service::{Asker, Retention, UndoAnswer, UndoRefusal, UndoRequest, UndoScope, UndoState},
};
use std::{sync::Arc, time::Duration};
use tokio::time::{sleep, timeout};

/// Maximum names in one command.
const NAMES_MAX: usize = 256;
/// Maximum results of earlier undos in memory.
const RESULTS_MAX: usize = 256;
/// Maximum duration of a progress poll.
const HANG: Duration = Duration::from_secs(1);
/// The pause before an undo retries after a timeout.
const RETRY: Duration = Duration::from_secs(1);

/// A plan, and the names that it has produced for the next steps.
struct Work {
    plan: Plan,
    names: Vec<Restore>,
}

/// The variants of an undo.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Restore,
    Dry,
    /// Copies into this directory.
    Clone(InodeId),
}

/// Starts the undo if it is new and no other runs. Returns its progress.
pub(crate) async fn request(
    snapshots: &Arc<SnapshotState>,
    asker: Asker,
    request: UndoRequest,
    mode: Mode,
) -> Result<UndoAnswer, FsError> {
    let token = request.token;
    // A real entry of that name would hide the snapshots from other users.
    if request.new_name.as_ref().map(Name::as_bytes) == Some(SNAPDIR.as_bytes()) {
        return Err(FsError::Invalid(format!(
            "the name {SNAPDIR} is reserved; choose another"
        )));
    }
    let lock = || timeout(HANG, Arc::clone(&snapshots.lock).lock_owned());
    if let Ok(held) = lock().await
        && answer(snapshots, token)?.state == UndoState::Waiting
    {
        let own = Arc::clone(snapshots);
        task::spawn(async move {
            let _lock = held;
            // An earlier leader's undo comes first.
            finish(&own, None).await;
            match begin(&own, asker, request, mode).await {
                Ok(Ok(work)) => finish(&own, Some(work)).await,
                Ok(Err(answer)) => remember(&own, token, Ok(answer)),
                Err(error) => remember(&own, token, Err(error)),
            }
        });
        drop(lock().await);
    }
    let answer = answer(snapshots, token)?;
    if let UndoState::Ended(_) = answer.state {
        snapshots.settled().await?;
    }
    Ok(answer)
}

fn jobs(snapshots: &SnapshotState) -> Result<JobsRow, FsError> {
    Ok(snapshots.reader.view_tables().row(())?.unwrap_or_default())
}

fn answer(snapshots: &SnapshotState, token: u64) -> Result<UndoAnswer, FsError> {
    {
        let view = snapshots.reader.view_tables();
        if let Some(undo) = view
            .row::<UndoRow>(())?
            .filter(|undo| undo.request.token == token)
        {
            let state = match undo.is_running() {
                true => UndoState::Running(undo.report),
                false => UndoState::Ended(undo.report),
            };
            let notes = view.row::<JobsRow>(())?.unwrap_or_default().notes;
            return Ok(UndoAnswer { state, notes });
        }
    }
    if let Some((_, result)) = snapshots.results.lock().iter().find(|(of, _)| *of == token) {
        return result.clone();
    }
    let undone = snapshots
        .reader
        .view_tables()
        .row::<UndoneRow>(())?
        .unwrap_or_default();
    let report = undone.reports.into_iter().find(|(of, _)| *of == token);
    Ok(report
        .map_or(UndoState::Waiting, |(_, report)| UndoState::Ended(report))
        .into())
}

/// Keeps a result for a caller whose next poll comes after other undos.
fn remember(snapshots: &SnapshotState, token: u64, result: Result<UndoAnswer, FsError>) {
    let mut results = snapshots.results.lock();
    results.truncate(RESULTS_MAX - 1);
    results.push_front((token, result));
}

/// Finishes the undo that an earlier leader has left.
pub async fn resume_undo(snapshots: Arc<SnapshotState>) {
    let _lock = snapshots.lock.lock().await;
    finish(&snapshots, None).await;
}

/// Resolves a request and counts its names. Also says whether it continues an unfinished undo.
fn prepare(
    reader: &Reader,
    asker: Asker,
    request: UndoRequest,
    mode: Mode,
) -> Result<Result<(Job, bool, Plan), UndoRefusal>, FsError> {
    let view = || reader.view_tables();
    let unfinished = job::unfinished(&view(), &asker, &request)?;
    let unfinished = unfinished.filter(|_| !matches!(mode, Mode::Clone(_)));
    let continues = unfinished.is_some();
    let mut job = match unfinished {
        Some(job) => job,
        None => match aim(&view, &asker, &request)? {
            Ok((aim, program)) => Job {
                asker,
                request,
                aim,
                program,
            },
            Err(refusal) => return Ok(Err(refusal)),
        },
    };
    if let Mode::Clone(to) = mode {
        clone::redirect(&mut job, to);
    }
    let plan = Plan::new(&view(), &job, continues)?;
    Ok(Ok((job, continues, plan.count(&view, mode == Mode::Dry)?)))
}

/// Starts an undo, or returns the answer to a request that restores nothing.
async fn begin(
    snapshots: &SnapshotState,
    asker: Asker,
    request: UndoRequest,
    mode: Mode,
) -> Result<Result<Work, UndoAnswer>, FsError> {
    let refused = |refusal| Ok(Err(UndoState::Refused(refusal).into()));
    snapshots.sessions.drain_all().await?;
    // Only an administrator takes snapshots, which could displace those of other users.
    let is_present =
        matches!(request.scope, UndoScope::At(time) if time >= snapshots.proposer.now());
    match mode {
        Mode::Clone(to) if !clone::announce(snapshots, &request, to).await? => {
            return refused(UndoRefusal::NameInUse);
        }
        Mode::Restore | Mode::Dry if is_present && asker.is_privileged => {
            snapshots.change_history(HistoryChange::Base).await?
        }
        _ => {}
    }
    let history = snapshots.history_rows()?.0;
    if history.retention == Retention::NONE && history.snapshots.is_empty() {
        return refused(UndoRefusal::Off);
    }
    let reader = snapshots.reader.clone();
    let prepared = threads::blocking(move || prepare(&reader, asker, request, mode));
    let (job, continues, counted) = match prepared.await.map_err(unavailable)?? {
        Ok(prepared) => prepared,
        Err(refusal) => return refused(refusal),
    };
    let (notes, mut report) = (counted.notes(), counted.report);
    let refusal = match (report.names, job.request.subject.name.is_some()) {
        (0, true) if notes.withheld.count > 0 && !continues => Some(UndoRefusal::NotOwner),
        (0, true) if notes.in_use.count > 0 && !continues => Some(UndoRefusal::NameInUse),
        (0, _)
            if !continues
                && notes.in_use.count + notes.withheld.count + notes.missing.count == 0 =>
        {
            Some(UndoRefusal::NothingRemoved)
        }
        _ => None,
    };
    if refusal.is_some() || mode == Mode::Dry {
        job::add_notes(&mut report, &notes);
        let state = refusal.map_or(UndoState::Ended(report), UndoState::Refused);
        return Ok(Err(UndoAnswer { state, notes }));
    }
    if let Mode::Clone(to) = mode {
        clone::check_quotas(snapshots, to, &report)?;
    }
    let free = snapshots.space.room().map_err(unavailable)?.bytes();
    if report.names > free / (2 * INODE_BYTES_MIN) || snapshots.space.reserve.lock().read_only() {
        return refused(UndoRefusal::NoRoom(report.names));
    }
    if let Some(last) = snapshots.undo_row()? {
        let token = last.request.token;
        remember(snapshots, token, answer(snapshots, token));
    }
    tracing::info!(directory = %job.request.subject.directory, names = report.names, "an undo begins");
    let work = start(snapshots, &job, continues)?;
    let begun = HistoryChange::BeginJob(Box::new((job, report)));
    snapshots.change_history(begun).await?;
    Ok(Ok(work))
}

fn start(snapshots: &SnapshotState, job: &Job, completes: bool) -> Result<Work, FsError> {
    let mut plan = Plan::new(&snapshots.reader.view_tables(), job, completes)?;
    plan.ids = 0..0;
    let names = Vec::new();
    Ok(Work { plan, names })
}

/// Runs the steps until no undo is running, or the log has stopped.
async fn finish(snapshots: &SnapshotState, mut work: Option<Work>) {
    while let Ok(Some(undo)) = snapshots.undo_row()
        && undo.is_running()
    {
        // After an error the plan starts again, because the step may have been applied.
        let error = match step(snapshots, undo, work.take()).await {
            Ok(rest) => {
                work = Some(rest);
                continue;
            }
            Err(error) => error,
        };
        // An empty step shows whether the log still runs.
        let is_transient = matches!(error, FsError::Unavailable(_));
        let logged = match is_transient {
            true => {
                snapshots
                    .change_history(HistoryChange::Restore(u64::MAX, Vec::new()))
                    .await
            }
            false => {
                change(
                    snapshots,
                    HistoryChange::FailUndo(error.to_string()),
                    Vec::new(),
                )
                .await
            }
        };
        if logged.is_err() && is_transient {
            return;
        }
        tracing::warn!("a step of an undo failed: {error}");
        if is_transient || logged.is_err() {
            sleep(RETRY).await;
        }
    }
}

/// Logs a change under the recall of these names, and of a half restored file.
async fn change(
    snapshots: &SnapshotState,
    change: HistoryChange,
    mut touched: Vec<(InodeId, Option<Name>)>,
) -> Result<(), FsError> {
    if let Some((parent, inode)) = jobs(snapshots)?.partial {
        touched.extend([(parent, Some(partial_name(inode))), (inode, None)]);
    }
    let act = Act::History(change);
    snapshots
        .sessions
        .act_under_recall(act, || Ok(touched.clone()))
        .await
}

async fn step(
    snapshots: &SnapshotState,
    undo: UndoRow,
    work: Option<Work>,
) -> Result<Work, FsError> {
    if snapshots.space.reserve.lock().read_only() {
        let why = "the disk of the master is full; make space on it";
        return Err(FsError::NoSpace(why.to_owned()));
    }
    let mut work = match (work, jobs(snapshots)?.latest) {
        (Some(work), _) => work,
        (None, Some(job)) => {
            change(snapshots, HistoryChange::DropPartial, Vec::new()).await?;
            start(snapshots, &job, true)?
        }
        (None, None) => return Err(FsError::Invalid("an earlier build has begun it".to_owned())),
    };
    if work.plan.ids.is_empty() {
        let left = undo.report.names - undo.report.done;
        work.plan.ids = snapshots.new_inodes(left.min(NAMES_MAX as u64)).await?;
    }
    let reader = snapshots.reader.clone();
    let planned = threads::blocking(move || {
        while work.names.len() < NAMES_MAX && !work.plan.is_done() && !work.plan.ids.is_empty() {
            work.names.extend(work.plan.step(&reader.view_tables())?);
        }
        Ok::<_, FsError>(work)
    });
    let mut work = planned.await.map_err(unavailable)??;
    if work.names.is_empty() {
        let notes = Box::new(work.plan.notes());
        let renamed = clone::renamed(snapshots, &undo.request)?;
        change(snapshots, HistoryChange::EndJob(notes), renamed).await?;
        return Ok(work);
    }
    let mut touched = Vec::new();
    for one in &work.names {
        touched.push((one.parent, Some(one.name.clone())));
        touched.extend(one.source.is_none().then_some((one.inode, None)));
    }
    let restore = HistoryChange::Restore(undo.report.done, work.names.clone());
    change(snapshots, restore, touched).await?;
    let done = snapshots
        .undo_row()?
        .map_or(0, |after| after.report.done - undo.report.done);
    work.names
        .drain(..usize::try_from(done).expect("a step has few names"));
    Ok(work)
}
