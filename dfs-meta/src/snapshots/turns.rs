//! Applies the steps of undos and clones that take turns. Each pins the snapshots that it reads (H5).

use super::{
    change::SnapshotChange,
    job,
    pins::{self, PinChange},
    restore::{self, Restore},
    take::{take, take_whole},
    trash,
};
use crate::tables::{
    damage::Damage,
    rows::{Aim, Cloning, Job, JobPin, Running, RunningRow, SnapshotsRow},
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    service::{UndoNotes, UndoReport, UndoScope},
    time::{Timestamp, as_of},
};
use serde::{Deserialize, Serialize};

/// A step of a job. Add new variants at the end: the log stores the index.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum JobStep {
    /// Pins the snapshots among which the job chooses its aim.
    Pin {
        /// The request's scope.
        scope: UndoScope,
        /// The facts of a clone.
        cloning: Option<Cloning>,
        /// Whether to take a snapshot of the present first.
        is_present: bool,
    },
    /// Starts restoring, with the report of the plan. Releases the snapshots that the plan does not need.
    Begin(Box<(Job, UndoReport)>),
    /// Restores names, if the job has reached this position.
    Restore(u64, Vec<Restore>),
    /// Removes the half restored file.
    DropPartial,
    /// Ends the job, with the notes of its plan.
    End(Box<UndoNotes>),
    /// Ends the job with an error.
    Fail(String),
    /// Releases the snapshots of a job that has not begun.
    Unpin,
}

impl JobStep {
    /// The same step for a job that runs alone, if that needs one.
    pub fn alone(self) -> Option<SnapshotChange> {
        Some(match self {
            JobStep::Pin {
                cloning: Some(clone),
                is_present,
                ..
            } => SnapshotChange::Pin(PinChange::Clone(Some((clone, is_present)))),
            JobStep::Pin { is_present, .. } => is_present.then_some(SnapshotChange::Base)?,
            JobStep::Begin(begun) => SnapshotChange::BeginJob(begun),
            JobStep::Restore(from, names) => SnapshotChange::Restore(from, names),
            JobStep::DropPartial => SnapshotChange::DropPartial,
            JobStep::End(notes) => SnapshotChange::EndJob(notes),
            JobStep::Fail(why) => SnapshotChange::FailUndo(why),
            JobStep::Unpin => return None,
        })
    }
}

/// The job with this token, if it has begun and not ended.
pub fn running(read: &impl Rows, token: u64) -> Result<Option<Running>, Damage> {
    match read
        .row::<RunningRow>(())?
        .and_then(|mut all| all.0.remove(&token))
    {
        None => Ok(job::alone(read)?.filter(|one| one.undo.request.token == token)),
        found => Ok(found),
    }
}

/// Applies a step. Ignores one that the job has passed.
pub fn apply(txn: &mut Txn<'_>, now: Timestamp, token: u64, step: &JobStep) -> Result<(), FsError> {
    let mut all = txn.row::<RunningRow>(())?.unwrap_or_default();
    match (step, all.0.get_mut(&token)) {
        (
            JobStep::Pin {
                scope,
                cloning,
                is_present,
            },
            None,
        ) => {
            let pin = first_pin(txn, now, *scope, cloning.clone(), *is_present)?;
            set_pin(txn, token, Some(pin))?;
        }
        (JobStep::Begin(begun), None) => {
            let (job, planned) = &**begun;
            let pin = last_pin(txn, job, planned)?;
            set_pin(txn, token, Some(pin))?;
            if let Aim::Name { snapshot, .. } | Aim::Removals { snapshot, .. } = job.aim {
                trash::refund(txn, snapshot)?;
            }
            let (undo, job) = (job::progress(job, planned), Some(job.clone()));
            all.0.insert(
                token,
                Running {
                    undo,
                    job,
                    partial: None,
                },
            );
        }
        (JobStep::Restore(from, names), Some(one)) if one.undo.report.done == *from => {
            restore::step(txn, now, one, names)?
        }
        (JobStep::DropPartial, Some(one)) => restore::drop_partial(txn, now, one)?,
        (JobStep::End(notes), Some(one)) => {
            restore::name_clone(txn, now, &mut one.undo)?;
            make_latest(txn, one)?;
            job::end(txn, one.undo.clone(), notes)?;
        }
        (JobStep::Fail(why), Some(one)) => {
            restore::drop_partial(txn, now, one)?;
            make_latest(txn, one)?;
            job::fail(txn, one.undo.clone(), why)?;
        }
        (JobStep::Unpin, None) => {}
        _ => return Ok(()),
    }
    if matches!(step, JobStep::End(_) | JobStep::Fail(_) | JobStep::Unpin) {
        all.0.remove(&token);
        set_pin(txn, token, None)?;
    }
    txn.put((), &all);
    Ok(())
}

fn make_latest(txn: &mut Txn<'_>, one: &Running) -> Result<(), Damage> {
    one.job
        .iter()
        .try_for_each(|job| job::begin(txn, job, &one.undo.report))
}

fn set_pin(txn: &mut Txn<'_>, token: u64, pin: Option<JobPin>) -> Result<(), Damage> {
    let mut pins = pins::row(txn)?;
    pins.jobs.remove(&token);
    pins.jobs.extend(pin.map(|pin| (token, pin)));
    txn.put((), &pins);
    Ok(())
}

/// A copy needs one snapshot. The search for removals needs all.
fn first_pin(
    txn: &mut Txn<'_>,
    now: Timestamp,
    scope: UndoScope,
    mut cloning: Option<Cloning>,
    is_present: bool,
) -> Result<JobPin, Damage> {
    match &mut cloning {
        Some(clone) if is_present => clone.snapshot = Some(take_whole(txn, now, true)?),
        None if is_present => take(txn, now, true)?,
        Some(_) | None => {}
    }
    let mut all = txn.row::<SnapshotsRow>(())?.unwrap_or_default().snapshots;
    if let UndoScope::At(time) = scope {
        all = Vec::from_iter(as_of(&all, &time, |one| one.time).copied());
    }
    let snapshots = all.iter().map(|one| one.number).collect();
    Ok(JobPin { snapshots, cloning })
}

/// The pin without the snapshots before the oldest one from which a name returns.
fn last_pin(txn: &Txn<'_>, job: &Job, planned: &UndoReport) -> Result<JobPin, FsError> {
    let expired = || FsError::NotInSnapshot("the snapshot has expired".to_owned());
    let mut pin = pins::row(txn)?
        .jobs
        .remove(&job.request.token)
        .ok_or_else(expired)?;
    if let Aim::Name { snapshot, .. } | Aim::Removals { snapshot, .. } = job.aim {
        let history = txn.row::<SnapshotsRow>(())?.unwrap_or_default();
        let time = |number| history.newest_in(number..number + 1).map(|one| one.time);
        match job.request.scope {
            // A copy that is continued reads the snapshot of its first attempt.
            UndoScope::At(_) => {
                pin.snapshots = time(snapshot).map(|_| vec![snapshot]).ok_or_else(expired)?
            }
            UndoScope::Latest | UndoScope::Since(_) | UndoScope::Removed(..) => pin
                .snapshots
                .retain(|one| *one >= snapshot || time(*one) >= Some(planned.snapshot)),
        }
    }
    Ok(pin)
}
