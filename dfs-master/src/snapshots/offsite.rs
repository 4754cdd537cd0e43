//! Gives each off-site backup to one machine, and raises the alarms about them.

use super::{requests, state::SnapshotState};
use dfs_host::{
    report::{Problem, printable},
    task,
};
use dfs_meta::{
    snapshots::pins::PinChange,
    tables::{rows::OffsiteRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    service::{
        Alarm, Offsite, OffsiteChange, OffsiteDetails, OffsitePlan, OffsiteProgress, OffsiteResult,
        OffsiteRun, RUN_TERM,
    },
};
use std::sync::Arc;

/// The longest host name, error and repository id.
const TEXT_CHARS_MAX: usize = 255;

fn limit(text: &mut String) {
    *text = printable(text.as_bytes())
        .chars()
        .take(TEXT_CHARS_MAX)
        .collect();
}

/// Applies a request, and returns the state.
pub(crate) async fn change(
    snapshots: &Arc<SnapshotState>,
    mut change: OffsiteChange,
) -> Result<Option<Offsite>, FsError> {
    match &mut change {
        OffsiteChange::Plan(Some(OffsitePlan {
            repository: text, ..
        }))
        | OffsiteChange::End(_, Err(text))
        | OffsiteChange::Finish(
            _,
            OffsiteResult {
                failure: Some(text),
                ..
            },
        )
        | OffsiteChange::Advance(_, OffsiteProgress { step: text, .. })
        | OffsiteChange::Begin(_, text) => limit(text),
        _ => {}
    }
    match change {
        OffsiteChange::Begin(token, host) => {
            // The lock must outlast a caller that leaves.
            let begun = task::spawn(begin(Arc::clone(snapshots), token, host));
            begun.await.map_err(requests::unavailable)??;
        }
        OffsiteChange::Renew(token) => renew(snapshots, token, None)?,
        OffsiteChange::Advance(token, progress) => renew(snapshots, token, Some(progress))?,
        change => snapshots.change_pins(PinChange::Offsite(change)).await?,
    }
    let abandoned = Vec::new();
    Ok(snapshots
        .pins()?
        .offsite
        .map(|state| Offsite { abandoned, ..state }))
}

fn running(snapshots: &SnapshotState) -> Result<Option<OffsiteRun>, FsError> {
    Ok(snapshots.pins()?.offsite.and_then(|offsite| offsite.run))
}

/// Takes the snapshot of a run, unless another machine has one.
async fn begin(snapshots: Arc<SnapshotState>, token: u64, host: String) -> Result<(), FsError> {
    review(&snapshots).await?;
    if running(&snapshots)?.is_some_and(|run| run.host != host || run.token == token) {
        return renew(&snapshots, token, None);
    }
    snapshots.sessions.drain_patiently().await?;
    // A forget spares only a snapshot that was pinned at its start (H9).
    let _lock = requests::lock(&snapshots).await?;
    *snapshots.run_renewed.lock() = (snapshots.now(), None);
    snapshots
        .change_pins(PinChange::Offsite(OffsiteChange::Begin(token, host)))
        .await
}

fn renew(
    snapshots: &SnapshotState,
    token: u64,
    progress: Option<OffsiteProgress>,
) -> Result<(), FsError> {
    if running(snapshots)?.is_some_and(|run| run.token == token) {
        *snapshots.run_renewed.lock() = (snapshots.now(), progress);
    }
    Ok(())
}

/// The options and the upkeep.
pub(crate) fn details(snapshots: &SnapshotState) -> Result<OffsiteDetails, FsError> {
    let row = snapshots.reader.view_tables().row::<OffsiteRow>(())?;
    Ok(row.unwrap_or_default().0)
}

/// The progress of the running backup.
pub(crate) fn progress(snapshots: &SnapshotState) -> Result<Option<OffsiteProgress>, FsError> {
    Ok(running(snapshots)?.and(snapshots.run_renewed.lock().1.clone()))
}

/// Ends a run that was not renewed.
pub(super) async fn review(snapshots: &SnapshotState) -> Result<(), FsError> {
    let renewed = snapshots.since.max(snapshots.run_renewed.lock().0);
    if snapshots.now() >= renewed + RUN_TERM
        && let Some(run) = running(snapshots)?
    {
        tracing::info!(
            host = run.host,
            "an off-site backup has stopped without a result"
        );
        snapshots
            .change_pins(PinChange::Offsite(OffsiteChange::Abandon(run.token)))
            .await?;
    }
    Ok(())
}

/// The alarms about late and failed backups, and about a damaged repository.
pub(crate) fn alarms(snapshots: &SnapshotState) -> Result<Vec<Alarm>, FsError> {
    let Some(state) = snapshots.pins()?.offsite else {
        return Ok(Vec::new());
    };
    let (now, newest) = (snapshots.host.clock.wall(), state.newest());
    let late = Problem::OffsiteLate {
        age_ms: now.millis_since(newest),
        has_one: state.complete.is_some(),
    };
    // A long run is no fault. Runs that keep failing or vanishing do not silence the alarm.
    let is_working = state.run.is_some() && state.failure.is_none() && state.abandoned.is_empty();
    let all = [
        (!is_working && newest.after(state.plan.every).after(state.plan.every) < now)
            .then_some(late),
        state
            .failure
            .map(|(host, why)| Problem::OffsiteFailed { host, why }),
        state
            .checked
            .filter(|(_, is_intact)| !is_intact)
            .map(|_| Problem::OffsiteDamaged {}),
    ];
    Ok(all.into_iter().flatten().map(Problem::alarm).collect())
}
