//! Runs an undo: takes a snapshot, plans, and restores the names in steps under lease recalls.
//!
//! The tables record the progress, so a new leader resumes a running undo.

use super::{check::checkpoint, history::unavailable};
use crate::{
    engine::{
        command::{Act, HistoryChange},
        leader::{INODE_BYTES, Leader},
    },
    history::plan::{Plan, Unplanned, plan},
    tables::rows::UndoRow,
};
use dfs_host::threads;
use dfs_proto::{
    error::FsError,
    service::{UndoRefusal, UndoRequest, UndoState},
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

/// Starts the undo if it is new and no other runs. Returns its progress.
pub(super) async fn request(
    leader: &Arc<Leader>,
    request: UndoRequest,
) -> Result<UndoState, FsError> {
    let token = request.token;
    let lock = || timeout(HANG, Arc::clone(&leader.history.lock).lock_owned());
    if let Ok(held) = lock().await
        && state(leader, token)? == UndoState::Waiting
    {
        let own = Arc::clone(leader);
        tokio::spawn(async move {
            let _lock = held;
            // An earlier leader's undo comes first.
            finish(&own, None).await;
            match begin(&own, request).await {
                Ok(Ok(plan)) => finish(&own, Some(plan)).await,
                Ok(Err(refusal)) => remember(&own, token, Ok(UndoState::Refused(refusal))),
                Err(error) => remember(&own, token, Err(error)),
            }
        });
        drop(lock().await);
    }
    let state = state(leader, token)?;
    if let UndoState::Ended(_) = state {
        leader.settled().await?;
    }
    Ok(state)
}

fn state(leader: &Leader, token: u64) -> Result<UndoState, FsError> {
    if let Some(undo) = leader
        .undo_row()?
        .filter(|undo| undo.request.token == token)
    {
        return Ok(match undo.is_running() {
            true => UndoState::Running(undo.report),
            false => UndoState::Ended(undo.report),
        });
    }
    let results = leader.history.results.lock();
    let result = results.iter().find(|(of, _)| *of == token);
    result.map_or(Ok(UndoState::Waiting), |(_, result)| result.clone())
}

/// Keeps a result for a caller whose next poll comes after other undos.
fn remember(leader: &Leader, token: u64, result: Result<UndoState, FsError>) {
    let mut results = leader.history.results.lock();
    results.truncate(RESULTS_MAX - 1);
    results.push_front((token, result));
}

/// Finishes the undo that an earlier leader has left.
pub async fn resume_undo(leader: Arc<Leader>) {
    let _lock = leader.history.lock.lock().await;
    finish(&leader, None).await;
}

/// Plans on a checkpoint, so that a large tree does not block other changes.
async fn planned(
    leader: &Leader,
    request: UndoRequest,
    base: u32,
) -> Result<Result<Plan, UndoRefusal>, FsError> {
    checkpoint(leader).await?;
    let reader = leader.reader.clone();
    let planned = threads::blocking(move || plan(&reader.stored()?, &request, base));
    match planned.await.map_err(unavailable)? {
        Ok(plan) => Ok(Ok(plan)),
        Err(Unplanned::Refused(refusal)) => Ok(Err(refusal)),
        Err(Unplanned::Damage(damage)) => Err(damage.into()),
    }
}

async fn begin(
    leader: &Leader,
    request: UndoRequest,
) -> Result<Result<Plan, UndoRefusal>, FsError> {
    leader.drain_patiently().await?;
    leader.change_history(HistoryChange::Base).await?;
    let Some(base) = leader.history_rows()?.1.newest else {
        return Ok(Err(UndoRefusal::Off));
    };
    let plan = match planned(leader, request.clone(), base).await? {
        Ok(plan) => plan,
        refused => return Ok(refused),
    };
    let free =
        leader.host.disk.space().map_err(unavailable)?.free + leader.reader.reusable_bytes()?;
    if plan.report.names > free / (2 * INODE_BYTES) || leader.space.reserve.lock().read_only() {
        return Ok(Err(UndoRefusal::NoRoom(plan.report.names)));
    }
    let (mut ids, mut missing) = (Vec::new(), plan.inodes);
    while missing > 0 {
        let more = leader.new_inodes(missing).await?;
        missing = missing.saturating_sub(more.end - more.start);
        ids.push(more);
    }
    if let Some(last) = leader.undo_row()? {
        remember(
            leader,
            last.request.token,
            Ok(UndoState::Ended(last.report)),
        );
    }
    let (resume, report) = (None, plan.report.clone());
    let undo = Box::new(UndoRow {
        request,
        base,
        ids,
        resume,
        report,
    });
    tracing::info!(directory = %undo.request.subject.directory, names = undo.report.names, "an undo begins");
    leader
        .change_history(HistoryChange::BeginUndo(undo))
        .await?;
    Ok(Ok(plan))
}

/// Runs the steps until no undo is running, or the log has stopped.
async fn finish(leader: &Leader, mut plan: Option<Plan>) {
    while let Ok(Some(undo)) = leader.undo_row()
        && undo.is_running()
    {
        let Err(error) = step(leader, undo, &mut plan).await else {
            continue;
        };
        // An empty step shows whether the log still runs.
        let change = match &error {
            FsError::Unavailable(_) => HistoryChange::Restore(u64::MAX, Vec::new()),
            _ => HistoryChange::FailUndo(error.to_string()),
        };
        if leader.change_history(change).await.is_err() {
            return;
        }
        tracing::warn!("a step of an undo failed: {error}");
        sleep(RETRY).await;
    }
}

async fn step(leader: &Leader, undo: UndoRow, plan: &mut Option<Plan>) -> Result<(), FsError> {
    if leader.space.reserve.lock().read_only() {
        let why = "the disk of the master is full; make space on it";
        return Err(FsError::NoSpace(why.to_owned()));
    }
    if plan.is_none() {
        *plan = planned(leader, undo.request.clone(), undo.base).await?.ok();
    }
    let names = plan
        .as_ref()
        .map_or_else(Vec::new, |plan| plan.next(&undo, NAMES_MAX));
    if names.is_empty() {
        let why = "this build plans the undo differently";
        return Err(FsError::Invalid(why.to_owned()));
    }
    let mut touched = Vec::new();
    for (position, one) in names.iter().enumerate() {
        touched.push((one.parent, Some(one.name.clone())));
        if one.source.is_none() || position == 0 && undo.resume.is_some() {
            touched.push((one.inode, None));
        }
    }
    let act = Act::History(HistoryChange::Restore(undo.report.done, names));
    leader.act_under_recall(act, || Ok(touched.clone())).await
}
