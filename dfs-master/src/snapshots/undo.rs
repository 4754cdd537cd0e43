//! The requests for undos and clones: starts each job once, and reports its progress.
//!
//! The tables record the aims, so a new leader continues the running jobs.

pub(crate) use super::job::Mode;
use super::{
    job::Runner,
    state::{Claim, Claimed, Purpose, SnapshotState},
};
use dfs_host::task;
use dfs_meta::{
    command::{Act, JobStep},
    snapshots::{job, turns},
    tables::{
        rows::{JobsRow, UndoRow, UndoneRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    mount::SNAPDIR,
    name::Name,
    service::{Asker, UndoAnswer, UndoRequest, UndoState},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// Maximum results of earlier undos in memory.
const RESULTS_MAX: usize = 256;

/// Maximum duration of a progress poll.
const HANG: Duration = Duration::from_secs(1);

/// Starts the job if it is new and overlaps no other. Returns its progress.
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
    inherit(snapshots).await?;
    let is_new = || Ok::<_, FsError>(result(snapshots, token)?.is_none());
    if snapshots.claims.counted(token).is_none() && is_new()? {
        let purpose = match mode {
            Mode::Clone(_) => Purpose::Clone,
            Mode::Restore | Mode::Dry => Purpose::Undo,
        };
        let claim = Claim::new(purpose, request.subject.clone(), Some(token));
        if let Some(claimed) = snapshots
            .claims
            .take(&snapshots.reader, claim, HANG)
            .await?
            && is_new()?
        {
            spawn(snapshots, token, claimed, Some((asker, request, mode)));
        }
    }
    let _ = timeout(HANG, snapshots.claims.ended(token)).await;
    let counted = snapshots.claims.counted(token);
    if counted.is_none()
        && let Some(answer) = result(snapshots, token)?
    {
        snapshots.settled().await?;
        return Ok(answer);
    }
    let running = turns::running(&snapshots.reader.view_tables(), token)?;
    let mut answer = UndoAnswer::from(running.map_or(UndoState::Waiting, |one| {
        UndoState::Running(one.undo.report)
    }));
    answer.notes.returning.count = counted.unwrap_or(0);
    Ok(answer)
}

/// The user whose removals a job has taken back. A caller that gets no file learns none.
pub(crate) fn remover(snapshots: &SnapshotState, token: u64) -> Result<Option<u32>, FsError> {
    Ok(
        result(snapshots, token)?.and_then(|answer| match answer.state {
            UndoState::Ended(report) if report.files + report.directories > 0 => {
                answer.notes.remover
            }
            _ => None,
        }),
    )
}

/// The result of a job that has ended.
fn result(snapshots: &SnapshotState, token: u64) -> Result<Option<UndoAnswer>, FsError> {
    if let Some((_, result)) = snapshots.results.lock().iter().find(|(of, _)| *of == token) {
        return result.clone().map(Some);
    }
    let view = snapshots.reader.view_tables();
    let latest = view
        .row::<UndoRow>(())?
        .filter(|undo| undo.request.token == token && !undo.is_running());
    if let Some(undo) = latest {
        let notes = view.row::<JobsRow>(())?.unwrap_or_default().notes;
        let state = UndoState::Ended(undo.report);
        return Ok(Some(UndoAnswer { state, notes }));
    }
    let earlier = view.row::<UndoneRow>(())?.unwrap_or_default().reports;
    let report = earlier.into_iter().find(|(of, _)| *of == token);
    Ok(report.map(|(_, report)| UndoState::Ended(report).into()))
}

/// Runs a `new` or inherited job until it or the leadership ends, and retains its result for the caller.
fn spawn(
    snapshots: &Arc<SnapshotState>,
    token: u64,
    claimed: Claimed,
    new: Option<(Asker, UndoRequest, Mode)>,
) {
    let (ended, snapshots) = (snapshots.term.ended.clone(), Arc::clone(snapshots));
    task::spawn(ended.run_until_cancelled_owned(async move {
        let (snapshots, claimed) = (&*snapshots, claimed);
        let _lock = match claimed.claim.purpose {
            Purpose::Alone => Some(snapshots.lock.lock().await),
            Purpose::Clone | Purpose::Undo | Purpose::Forget => None,
        };
        let runner = Runner {
            snapshots,
            token,
            claim: &claimed.claim,
        };
        let (work, refusal) = match new {
            None => (None, None),
            Some((asker, request, mode)) => match runner.begin(asker, request, mode).await {
                Ok(Ok(work)) => (Some(work), None),
                Ok(Err(answer)) => (None, Some(Ok(answer))),
                Err(error) => (None, Some(Err(error))),
            },
        };
        // A beginning that has timed out may still be in the log.
        let notes = runner.finish(work).await;
        let logged = result(snapshots, token).transpose();
        if let Some(mut result) = logged.or(refusal) {
            if let (Ok(answer), Some(notes)) = (&mut result, notes) {
                answer.notes = notes;
            }
            let mut results = snapshots.results.lock();
            results.truncate(RESULTS_MAX - 1);
            results.push_front((token, result));
        }
    }));
}

/// Continues the jobs of earlier leaders, once and before any other work gets a claim.
pub(super) async fn inherit(snapshots: &Arc<SnapshotState>) -> Result<(), FsError> {
    let once = async || {
        let alone = job::alone(&snapshots.reader.view_tables())?;
        let mut all = Vec::from_iter(alone.map(|one| (Purpose::Alone, one.undo.request)));
        for (token, pin) in snapshots.pins()?.jobs {
            let running = turns::running(&snapshots.reader.view_tables(), token)?;
            match (running.map(|one| one.undo.request), pin.cloning) {
                (None, _) => drop(snapshots.act(Act::Job(token, JobStep::Unpin)).await?),
                (Some(request), None) => all.push((Purpose::Undo, request)),
                (Some(mut request), Some(clone)) => {
                    request.subject.directory = clone.from;
                    all.push((Purpose::Clone, request));
                }
            }
        }
        for (purpose, UndoRequest { token, subject, .. }) in all {
            let claim = Claim::new(purpose, subject, Some(token));
            spawn(snapshots, token, snapshots.claims.inherit(claim), None);
        }
        Ok(())
    };
    snapshots.inherited.get_or_try_init(once).await.copied()
}

/// Continues the jobs that an earlier leader has left.
pub async fn resume_undo(snapshots: Arc<SnapshotState>) {
    while let Err(FsError::Unavailable(_)) = inherit(&snapshots).await {
        tokio::time::sleep(HANG).await;
    }
}
