//! Gives each off-site backup to one machine, and raises the alarms about them.

use super::state::SnapshotState;
use dfs_host::report::{Problem, printable};
use dfs_meta::history::pins::PinChange;
use dfs_proto::{
    error::FsError,
    service::{Alarm, Offsite, OffsiteChange, RUN_TERM},
};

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
    snapshots: &SnapshotState,
    mut change: OffsiteChange,
) -> Result<Option<Offsite>, FsError> {
    match &mut change {
        OffsiteChange::Plan(Some(plan)) => limit(&mut plan.repository),
        OffsiteChange::End(_, Err(why)) => limit(why),
        OffsiteChange::Begin(_, host) => {
            limit(host);
            review(snapshots).await?;
            let run = snapshots.pins()?.offsite.and_then(|offsite| offsite.run);
            if run.is_some_and(|run| run.host != *host) {
                return Ok(snapshots.pins()?.offsite);
            }
            snapshots.sessions.drain_patiently().await?;
            *snapshots.run_renewed.lock() = snapshots.now();
        }
        OffsiteChange::Renew(token) => {
            let state = snapshots.pins()?.offsite;
            if state
                .iter()
                .flat_map(|state| &state.run)
                .any(|run| run.token == *token)
            {
                *snapshots.run_renewed.lock() = snapshots.now();
            }
            return Ok(state);
        }
        _ => {}
    }
    snapshots.change_pins(PinChange::Offsite(change)).await?;
    Ok(snapshots.pins()?.offsite)
}

/// Ends a run that was not renewed.
pub(super) async fn review(snapshots: &SnapshotState) -> Result<(), FsError> {
    let renewed = snapshots.since.max(*snapshots.run_renewed.lock());
    if snapshots.now() >= renewed + RUN_TERM
        && let Some(run) = snapshots.pins()?.offsite.and_then(|offsite| offsite.run)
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
    let all = [
        (newest.after(state.plan.every).after(state.plan.every) < now).then_some(late),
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
