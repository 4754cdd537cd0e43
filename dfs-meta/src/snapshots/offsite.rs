//! Applies the logged changes of off-site backups.

use super::take::take_whole;
use crate::tables::{
    rows::OffsiteRow,
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    service::{Offsite, OffsiteBackup, OffsiteChange, OffsiteDetails, OffsiteRun},
    time::Timestamp,
};

/// The most machines with vanished runs that the row lists.
const ABANDONED_MAX: usize = 16;

fn edit(txn: &mut Txn<'_>, edit: impl FnOnce(&mut OffsiteDetails)) -> Result<(), FsError> {
    let mut row = txn.row::<OffsiteRow>(())?.unwrap_or_default();
    edit(&mut row.0);
    txn.put((), &row);
    Ok(())
}

/// Ends the run, and returns its instant.
fn end(state: &mut Offsite, complete: Option<(u64, u64)>, failure: Option<String>) -> Timestamp {
    let OffsiteRun { host, at, .. } = state.run.take().expect("it runs");
    state.failure = failure.map(|why| (host, why));
    if let Some((bytes, files)) = complete {
        state.complete = Some(OffsiteBackup { at, bytes, files });
        state.abandoned.clear();
    }
    at
}

pub(super) fn apply(
    txn: &mut Txn<'_>,
    now: Timestamp,
    state: Option<Offsite>,
    change: OffsiteChange,
) -> Result<Option<Offsite>, FsError> {
    let abandon = |state: &mut Offsite| {
        if let Some(run) = state
            .run
            .take()
            .filter(|run| !state.abandoned.contains(&run.host))
        {
            state.abandoned.truncate(ABANDONED_MAX - 1);
            state.abandoned.insert(0, run.host);
        }
    };
    let mut state = match (state, &change) {
        (_, OffsiteChange::Plan(None)) => {
            if txn.has::<OffsiteRow>(())? {
                txn.delete::<OffsiteRow>(());
            }
            return Ok(None);
        }
        (Some(state), OffsiteChange::Plan(Some(plan)))
            if state.plan.repository == plan.repository =>
        {
            state
        }
        (_, OffsiteChange::Plan(Some(plan))) => Offsite {
            plan: plan.clone(),
            since: now,
            complete: None,
            run: None,
            abandoned: Vec::new(),
            failure: None,
            checked: None,
        },
        (state, _) => state.ok_or(FsError::NotFound)?,
    };
    let running = state.run.as_ref().map(|run| run.token);
    match change {
        OffsiteChange::Plan(Some(plan)) => state.plan = plan,
        // A machine begins a run only under a local lock, so its earlier one is dead.
        OffsiteChange::Begin(token, host)
            if running != Some(token) && state.run.as_ref().is_none_or(|run| run.host == host) =>
        {
            abandon(&mut state);
            let snapshot = take_whole(txn, now, true)?;
            state.run = Some(OffsiteRun {
                token,
                host,
                at: now,
                snapshot,
            });
        }
        OffsiteChange::End(token, result) if running == Some(token) => {
            end(&mut state, result.clone().ok(), result.err());
        }
        OffsiteChange::Finish(token, result) if running == Some(token) => {
            let at = end(&mut state, result.complete, result.failure);
            edit(txn, |details| {
                details.saved = result.has_saved.then_some(at).or(details.saved);
                details.pruned = result.has_pruned.then_some(now).or(details.pruned);
            })?;
        }
        OffsiteChange::Options(options) => edit(txn, |details| details.options = options)?,
        OffsiteChange::Abandon(token) if running == Some(token) => abandon(&mut state),
        OffsiteChange::Checked(is_intact) => state.checked = Some((now, is_intact)),
        _ => {}
    }
    Ok(Some(state))
}
