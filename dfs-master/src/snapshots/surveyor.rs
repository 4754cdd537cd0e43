//! Decides when the old contents are surveyed, and advances the surveys.
//!
//! A whole survey of large tables is repeated only after a proportionate change. Meanwhile a waiting
//! write gets partial surveys, of the largest files and the changed ones.

use super::{
    schedule::{SLICE, STEPS_MAX},
    state::SnapshotState,
};
use dfs_meta::snapshots::space::{Basis, Outline, Survey};
use dfs_proto::{error::FsError, id::InodeId};
use std::time::Duration;

/// The most files of one eviction, for recent removals and for others.
const FILES_MAX: usize = 16_384;
/// The rows of one step of a survey.
const STEP_ROWS: usize = 512;
/// The steps of one tick while no write waits. A survey with no more rows is repeated after any change.
const TICK_STEPS: usize = STEPS_MAX * 8;
/// The least pause between two surveys while no write waits.
const REST_MIN: Duration = Duration::from_secs(1);
/// The pause is this multiple of the last survey's duration.
const REST_FACTOR: u32 = 10;
/// The life of an outline. Clones, quotas and the age of removals change figures, but no old extent.
const OUTLINE_TERM: Duration = Duration::from_secs(86_400);

/// A complete survey.
pub(super) struct Surveyed {
    pub(super) survey: Survey,
    pub(super) began: Duration,
    /// For a partial survey, the size that no file outside it exceeds.
    pub(super) outside: Option<u64>,
}

/// The reasons for a survey.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    /// Whether writes wait.
    pub(super) is_urgent: bool,
    /// Whether a decision needs a survey, even of unchanged tables.
    pub(super) is_needed: bool,
    /// The quota whose files must be listed.
    pub(super) watched: Option<InodeId>,
    /// The bytes of recent removals that do not give way.
    pub(super) allowance: u64,
}

/// The surveys in progress, each with its start.
#[derive(Debug, Default)]
pub(super) struct Surveyor {
    whole: Option<(Survey, Duration, Option<Basis>)>,
    partial: Option<(Survey, Duration)>,
    /// The last whole survey if it was large, and its end.
    outline: Option<(Outline, Duration)>,
    /// The start of the next whole survey while no write waits.
    due: Duration,
    /// The applied log index at the start of the last one.
    surveyed: Option<u64>,
}

fn begin(snapshots: &SnapshotState, watched: Option<InodeId>) -> Result<Survey, FsError> {
    let survey = Survey::new(FILES_MAX, watched).beside(&snapshots.pins()?);
    Ok(survey.at(snapshots.proposer.now()))
}

/// Runs one tick's share of a survey. Also returns whether it is complete.
async fn advance(
    snapshots: &SnapshotState,
    mut survey: Survey,
    demand: Demand,
) -> Result<(Survey, bool), FsError> {
    let clock = snapshots.host.clock.clone();
    let work = snapshots.scan(move |reader| {
        let until = clock.monotonic() + SLICE;
        for _ in 0..TICK_STEPS * if demand.is_urgent { 8 } else { 1 } {
            if survey.step(&reader.view_tables(), STEP_ROWS)? {
                return Ok((survey, true));
            }
            if clock.monotonic() >= until {
                break;
            }
        }
        Ok((survey, false))
    });
    work.await
}

impl Surveyor {
    /// Records that an eviction begins.
    pub(super) fn note_eviction(&mut self) {
        (self.due, self.partial) = (Duration::ZERO, None);
    }

    /// Continues or begins a whole survey.
    pub(super) async fn whole(
        &mut self,
        snapshots: &SnapshotState,
        demand: Demand,
    ) -> Result<Option<Surveyed>, FsError> {
        let (survey, began, basis) = match self.whole.take() {
            Some(running) => running,
            None => {
                let (now, applied) = (snapshots.now(), Some(snapshots.reader.applied()));
                let basis = Basis::of(&snapshots.reader.view_tables())?;
                let is_current = self.outline.as_ref().zip(basis.as_ref()).is_some_and(
                    |((outline, at), basis)| {
                        now < *at + OUTLINE_TERM && !outline.is_outdated(basis)
                    },
                );
                let is_wanted = demand.is_needed || self.surveyed != applied && !is_current;
                if !(demand.is_urgent || is_wanted && now >= self.due) {
                    return Ok(None);
                }
                self.surveyed = applied;
                (begin(snapshots, demand.watched)?, now, basis)
            }
        };
        let (survey, is_complete) = advance(snapshots, survey, demand).await?;
        if !is_complete {
            self.whole = Some((survey, began, basis));
            return Ok(None);
        }
        let ended = snapshots.now();
        self.due = ended + REST_MIN.max(ended.saturating_sub(began) * REST_FACTOR);
        let basis = basis.filter(|_| survey.rows > (TICK_STEPS * STEP_ROWS) as u64);
        self.outline = basis.map(|basis| (Outline::of(&survey, basis, demand.allowance), ended));
        self.partial = None;
        Ok(Some(Surveyed {
            survey,
            began,
            outside: None,
        }))
    }

    /// Continues or begins a partial survey, while writes wait.
    pub(super) async fn partial(
        &mut self,
        snapshots: &SnapshotState,
        demand: Demand,
    ) -> Result<Option<Surveyed>, FsError> {
        let running = self.partial.take();
        let Some((outline, _)) = self.outline.as_mut().filter(|_| demand.is_urgent) else {
            return Ok(None);
        };
        let (survey, began) = match running {
            Some(running) => running,
            None => (outline.narrow(begin(snapshots, None)?), snapshots.now()),
        };
        let (survey, is_complete) = advance(snapshots, survey, demand).await?;
        if !is_complete {
            self.partial = Some((survey, began));
            return Ok(None);
        }
        let outside = Some(outline.update(&survey, demand.allowance));
        Ok(Some(Surveyed {
            survey,
            began,
            outside,
        }))
    }
}
