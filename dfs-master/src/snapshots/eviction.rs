//! Surveys the old contents, and evicts files from the snapshots for waiting writes and for quotas.
//!
//! A decision uses only a survey that began after the last eviction, and after the writes began to wait.

use super::{schedule::STEPS_MAX, state::SnapshotState};
use crate::space::{Tier, total_and_free, writable};
use dfs_host::report::evicted;
use dfs_meta::{
    history::space::{
        self, Floor, Held, Need, SpaceChange, Survey, USEFUL_BYTES_MIN, for_quota, for_space,
    },
    tables::{rows::QuotaRow, txn::Rows},
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId},
    service::{Actor, Eviction, EvictionCause},
};
use std::{collections::BTreeMap, time::Duration};

/// The most files of one eviction, for recent removals and for others.
const FILES_MAX: usize = 16_384;
/// The files in one command.
const FILES_AT_ONCE: usize = 512;
/// The rows of one step of a survey.
const SURVEY_ROWS: usize = 4096;
/// The least pause between two surveys while no write waits.
const REST_MIN: Duration = Duration::from_secs(1);
/// The pause is this multiple of the last survey's duration.
const REST_FACTOR: u32 = 10;

/// Writes wait this long for the space that conversions free, before any file is evicted.
const CONVERSION_WAIT: Duration = Duration::from_secs(20);
/// They wait this long before they fail. A mount gives up after 60 s.
const CONVERSION_WAIT_MAX: Duration = Duration::from_secs(55);

/// The survey and the eviction in progress.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The survey in progress, and its start.
    survey: Option<(Survey, Duration)>,
    /// The start of the next survey while no write waits.
    due: Duration,
    /// The applied log index at the start of the last survey that needed no successor.
    surveyed: Option<u64>,
    /// A quota whose old contents exceed their bound.
    watched: Option<InodeId>,
    /// Chosen files that still have versions, largest first.
    evicting: Vec<InodeId>,
    /// The dead bytes of each block, and the time by which heartbeats report them as free.
    garbage: BTreeMap<BlockId, (u32, Duration)>,
}

impl Evictor {
    /// Runs one tick's share.
    pub(crate) async fn step(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let now = snapshots.now();
        if self.evicting.is_empty()
            && let Some((survey, began)) = self.survey(snapshots, now).await?
        {
            let evictable = space::evictable(&survey.all, floor(snapshots)?);
            snapshots.set_held(survey.all.bytes + survey.named_bytes, evictable);
            *snapshots.named_bytes.lock() = (survey.named_bytes, survey.by_name.clone());
            // A new leader first needs the minions' heartbeats, which give the capacity.
            match now >= snapshots.since + snapshots.host.settings.suspect_after {
                true => self.decide(snapshots, &survey, began).await?,
                false => self.surveyed = None,
            }
        }
        for _ in 0..STEPS_MAX {
            if self.evicting.is_empty() {
                break;
            }
            let files = self.evicting[..self.evicting.len().min(FILES_AT_ONCE)].to_vec();
            snapshots
                .change_space(SpaceChange::Evict(files.clone()))
                .await?;
            let (view, mut done) = (snapshots.reader.view_tables(), 0);
            while done < files.len() && !space::has_versions(&view, files[done])? {
                done += 1;
            }
            self.evicting.drain(..done);
        }
        Ok(())
    }

    /// Continues or begins a survey. Returns a complete one, with its start.
    async fn survey(
        &mut self,
        snapshots: &SnapshotState,
        now: Duration,
    ) -> Result<Option<(Survey, Duration)>, FsError> {
        let is_urgent = waiting_since(snapshots, now).is_some();
        let applied = Some(snapshots.reader.applied());
        let (mut survey, began) = match self.survey.take() {
            Some(running) => running,
            None if is_urgent || now >= self.due && self.surveyed != applied => {
                self.surveyed = applied;
                let survey = Survey::new(FILES_MAX, self.watched).beside(&snapshots.pins()?);
                (survey.at(snapshots.proposer.now()), now)
            }
            None => return Ok(None),
        };
        for _ in 0..if is_urgent { STEPS_MAX * 8 } else { STEPS_MAX } {
            if survey.step(&snapshots.reader.view_tables(), SURVEY_ROWS)? {
                let ended = snapshots.now();
                self.due = ended + REST_MIN.max(ended.saturating_sub(began) * REST_FACTOR);
                return Ok(Some((survey, began)));
            }
            tokio::task::yield_now().await;
        }
        self.survey = Some((survey, began));
        Ok(None)
    }

    async fn decide(
        &mut self,
        snapshots: &SnapshotState,
        survey: &Survey,
        began: Duration,
    ) -> Result<(), FsError> {
        let for_space = self.for_space(snapshots, survey, began)?;
        let (cause, files) = match self.for_quota(snapshots, survey)? {
            Some((quota, files)) if !files.is_empty() => (EvictionCause::Quota(quota), files),
            _ => (EvictionCause::Space, for_space),
        };
        let Some(largest) = files.first().map(|held| held.file) else {
            return Ok(());
        };
        let path = space::path_of(
            &snapshots.reader.view_tables(),
            largest,
            crate::repair::last_copies::NAMES_MAX,
        )?;
        let eviction = Eviction {
            at: snapshots.proposer.now(),
            cause,
            files: files.len() as u64,
            bytes: files.iter().map(|held| held.bytes).sum(),
            largest,
            path: path.unwrap_or_default(),
        };
        // The records come first, so that no crash hides an eviction.
        let detail = evicted(&eviction);
        tracing::info!("evicting from the snapshots: {detail}");
        snapshots
            .change_space(SpaceChange::Record(eviction))
            .await?;
        snapshots
            .trust
            .record(Actor::Master, "evict", detail)
            .await?;
        self.evicting = files.iter().map(|held| held.file).collect();
        self.due = Duration::ZERO;
        Ok(())
    }

    /// Finds a quota whose old contents exceed their bound. The next survey lists its files.
    fn for_quota(
        &mut self,
        snapshots: &SnapshotState,
        survey: &Survey,
    ) -> Result<Option<(InodeId, Vec<Held>)>, FsError> {
        self.watched = None;
        let floor = floor(snapshots)?;
        for (quota, tally) in &survey.quotas {
            let row = snapshots.reader.view_tables().row::<QuotaRow>(*quota)?;
            let limit = row.and_then(|row| row.limits.bytes);
            let (excess, files) = for_quota(tally, limit.unwrap_or(u64::MAX), floor);
            if excess > 0 && (self.watched.is_none() || !files.is_empty()) {
                (self.watched, self.surveyed) = (Some(*quota), None);
                if !files.is_empty() {
                    return Ok(Some((*quota, files)));
                }
            }
        }
        Ok(None)
    }

    /// Chooses the files that give way on the minions, and decides whether waiting writes must fail.
    fn for_space(
        &mut self,
        snapshots: &SnapshotState,
        survey: &Survey,
        began: Duration,
    ) -> Result<Vec<Held>, FsError> {
        let now = snapshots.now();
        let since = waiting_since(snapshots, now);
        let copies = snapshots.minions.copies(None);
        let total = total_and_free(&snapshots.minions.roster.lock(), copies.least).0;
        let free = writable(&snapshots.minions.roster.lock(), copies, Tier::Growth);
        let mut need = Need {
            free,
            garbage: 0,
            floor: floor(snapshots)?,
            waited: since.map(|since| now.saturating_sub(since)),
        };
        // Failed disks can leave no capacity at all, and no eviction changes that.
        let held = if total == 0 {
            0
        } else {
            survey.all.beyond(need.floor.recent).0
        };
        let evictable = snapshots.evictable().min(held);
        if evictable > USEFUL_BYTES_MIN {
            snapshots.space.grants.lock().shortage.hope();
        }
        if since.is_none() && need.cushion(held) == 0 {
            return Ok(Vec::new());
        }
        self.surveyed = None;
        need.garbage = self.garbage(snapshots, now)?;
        let is_freeing = snapshots.repair.cold.lock().is_freeing(now);
        let awaits = |limit| is_freeing && need.waited.is_none_or(|waited| waited < limit);
        if awaits(CONVERSION_WAIT) || since > Some(began) || snapshots.reader.has_garbage_rows()? {
            return Ok(Vec::new());
        }
        if need.is_hopeless(evictable) && !awaits(CONVERSION_WAIT_MAX) {
            snapshots.space.grants.lock().shortage.give_up(began, now);
        }
        if held == 0 {
            return Ok(Vec::new());
        }
        // The files of snapshots in use give way last.
        let unread = survey.unread.as_ref().map(|unread| for_space(unread, need));
        Ok(unread
            .filter(|files| !files.is_empty())
            .unwrap_or_else(|| for_space(&survey.all, need)))
    }

    /// The bytes that garbage collection frees soon, or has freed since the minions' last figures.
    fn garbage(&mut self, snapshots: &SnapshotState, now: Duration) -> Result<u64, FsError> {
        let time = snapshots.proposer.now();
        let pending = space::pending_garbage(&snapshots.reader.view_tables(), time)?;
        // A heartbeat carries the measurement that the one before it started.
        let reported = now + snapshots.host.settings.beat_every * 3;
        self.garbage.retain(|_, (_, reported)| now < *reported);
        for one in pending {
            let is_compacted = snapshots.repair.jobs.lock().is_compaction_source(one.block);
            let bytes = if is_compacted { one.dead } else { one.freed };
            if bytes > 0 {
                let known = self.garbage.entry(one.block).or_default();
                *known = (bytes.max(known.0), reported);
            }
        }
        Ok(self
            .garbage
            .values()
            .map(|(bytes, _)| u64::from(*bytes))
            .sum())
    }
}

/// The floor at the capacity that `df` shows.
fn floor(snapshots: &SnapshotState) -> Result<Floor, FsError> {
    let copies = snapshots.minions.copies(None).wanted;
    let capacity = total_and_free(&snapshots.minions.roster.lock(), copies).0;
    Ok(Floor::of(snapshots.snapshot_space_row()?.floor, capacity))
}

/// The time since which writes wait for the minions. A full master refuses them for its own disk.
fn waiting_since(snapshots: &SnapshotState, now: Duration) -> Option<Duration> {
    let since = snapshots.space.grants.lock().shortage.since(now);
    since.filter(|_| !snapshots.space.reserve.lock().read_only())
}
