//! Evicts files from the snapshots for waiting writes and for quotas.
//!
//! A decision uses only a survey that began after the last eviction, and after the writes began to wait.

use super::{
    retained::Retainer,
    schedule::{SLICE, STEPS_MAX},
    state::SnapshotState,
    surveyor::{Demand, Surveyed, Surveyor},
};
use crate::space::{Tier, total_and_free, writable};
use dfs_meta::{
    command::{Act, VolumeChange},
    reader::Reader,
    snapshots::space::{
        self, Floor, Held, Need, SpaceChange, Survey, USEFUL_BYTES_MIN, for_quota, for_space,
    },
    tables::{
        rows::{IndexRow, QuotaRow},
        txn::Rows,
    },
    volumes,
};
use dfs_proto::{
    error::FsError,
    id::{BlockId, InodeId},
    service::EvictionCause,
    timing::CONVERSION_AWAITED,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The files in one command.
const FILES_AT_ONCE: usize = 512;

/// The survey and the eviction in progress.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    surveyor: Surveyor,
    retainer: Retainer,
    /// Whether a decision needs another whole survey, even of unchanged tables.
    needs_survey: bool,
    /// The end of the last eviction.
    evicted: Duration,
    /// The start of the last whole survey that has led to a decision.
    decided: Duration,
    /// The turnover of old extents at the last tick with waiting writes.
    turnover: Option<(u64, u64)>,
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
        // The blocks of a backup give way before any file's history.
        if self
            .retainer
            .step(snapshots, needs_space(snapshots)?)
            .await?
        {
            snapshots.space.grants.lock().shortage.hope();
            note_advance(snapshots);
            return Ok(());
        }
        if self.evicting.is_empty() {
            self.survey(snapshots).await?;
        }
        let until = snapshots.now() + SLICE;
        for _ in 0..STEPS_MAX {
            if self.evicting.is_empty() || snapshots.now() >= until {
                break;
            }
            let files = self.evicting[..self.evicting.len().min(FILES_AT_ONCE)].to_vec();
            snapshots
                .change_space(SpaceChange::Evict(files.clone()))
                .await?;
            let done = snapshots.scan(move |reader| {
                let (view, mut done) = (reader.view_tables(), 0);
                while done < files.len() && !space::has_versions(&view, files[done])? {
                    done += 1;
                }
                Ok(done)
            });
            let done = done.await?;
            self.evicting.drain(..done);
            self.evicted = snapshots.now();
            note_advance(snapshots);
        }
        Ok(())
    }

    /// Advances the surveys, and decides once one is complete.
    async fn survey(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let (now, need) = (snapshots.now(), need(snapshots)?);
        let since = waiting_since(snapshots, now);
        let demand = Demand {
            is_urgent: since.is_some(),
            is_needed: self.needs_survey || need.cushion(snapshots.evictable()) > 0,
            watched: self.watched,
            allowance: need.floor.recent,
        };
        let mut surveyed = self.surveyor.whole(snapshots, demand).await?;
        if let Some(Surveyed { survey, .. }) = &surveyed {
            let evictable = space::evictable(&survey.all, need.floor);
            snapshots.set_held(survey.all.bytes + survey.named_bytes, evictable);
            *snapshots.named_bytes.lock() = (survey.named_bytes, survey.by_name.clone());
            self.needs_survey = true;
        } else {
            surveyed = self.surveyor.partial(snapshots, demand).await?;
        }
        // Surveys after the first decision are no advance, or else writes could wait for ever.
        let is_borrowed = snapshots.repair.jobs.lock().borrows_space();
        if let Some(since) = since
            && (is_borrowed
                || self.decided < since.max(self.evicted)
                || self.is_trimming(snapshots).await?)
        {
            note_advance(snapshots);
        }
        // A new leader first needs the minions' heartbeats, which give the capacity.
        let is_informed = now >= snapshots.since + snapshots.host.settings.suspect_after;
        match surveyed.filter(|one| is_informed && one.began >= self.evicted) {
            Some(surveyed) => self.decide(snapshots, &surveyed).await,
            None => Ok(()),
        }
    }

    /// Whether the extents of a removed file are becoming old contents. A decision waits for that.
    async fn is_trimming(&mut self, snapshots: &SnapshotState) -> Result<bool, FsError> {
        let index = snapshots.reader.view_tables().row::<IndexRow>(())?;
        let before = std::mem::replace(&mut self.turnover, index.map(|row| row.turnover));
        let is_trimming =
            before != self.turnover && snapshots.scan(Reader::has_garbage_rows).await?;
        if is_trimming {
            self.decided = Duration::ZERO;
        }
        Ok(is_trimming)
    }

    async fn decide(
        &mut self,
        snapshots: &SnapshotState,
        surveyed: &Surveyed,
    ) -> Result<(), FsError> {
        let (mut cause, mut files) = (
            EvictionCause::Space,
            self.for_space(snapshots, surveyed).await?,
        );
        let mut wanted = need(snapshots)?.step(snapshots.evictable());
        if surveyed.outside.is_none() {
            (self.decided, self.needs_survey) = (surveyed.began, false);
            if let Some((quota, excess, chosen)) =
                self.for_quota(snapshots, &surveyed.survey).await?
            {
                (cause, wanted, files) = (EvictionCause::Quota(quota), excess, chosen);
            }
        }
        let Some(largest) = files.first().map(|held| held.file) else {
            return Ok(());
        };
        let (files, bytes) = drop_instants(snapshots, &surveyed.survey, files, wanted).await?;
        snapshots
            .record_eviction(cause, largest, files.len() as u64, bytes)
            .await?;
        self.evicting = files;
        self.surveyor.note_eviction();
        Ok(())
    }

    /// Finds a quota whose old contents exceed their bound, and that excess. The next survey lists its files.
    async fn for_quota(
        &mut self,
        snapshots: &SnapshotState,
        survey: &Survey,
    ) -> Result<Option<(InodeId, u64, Vec<Held>)>, FsError> {
        self.watched = None;
        let floor = floor(snapshots)?;
        let quotas = Vec::from_iter(survey.quotas.keys().copied());
        let rows = snapshots.scan(move |reader| {
            let row = |quota| Ok(reader.view_tables().row::<QuotaRow>(quota)?);
            quotas.into_iter().map(row).collect::<Result<Vec<_>, _>>()
        });
        for ((quota, tally), row) in survey.quotas.iter().zip(rows.await?) {
            let limit = row.and_then(|row| row.limits.bytes);
            let (excess, files) = for_quota(tally, limit.unwrap_or(u64::MAX), floor);
            if excess > 0 && (self.watched.is_none() || !files.is_empty()) {
                self.watched = Some(*quota);
                self.needs_survey = self.watched != survey.watched || !files.is_empty();
                if !files.is_empty() {
                    return Ok(Some((*quota, excess, files)));
                }
            }
        }
        Ok(None)
    }

    /// Chooses the files that give way on the minions, and decides whether waiting writes must fail.
    async fn for_space(
        &mut self,
        snapshots: &SnapshotState,
        surveyed: &Surveyed,
    ) -> Result<Vec<Held>, FsError> {
        let (now, survey, began) = (snapshots.now(), &surveyed.survey, surveyed.began);
        let since = waiting_since(snapshots, now);
        let copies = snapshots.minions.copies(None);
        let total = total_and_free(&snapshots.minions.roster.lock(), copies.least).0;
        let mut need = need(snapshots)?;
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
        // A gather must cost neither a write nor a file's history.
        if snapshots.repair.jobs.lock().borrows_space() {
            return Ok(Vec::new());
        }
        need.garbage = self.garbage(snapshots, now).await?;
        let is_freeing = snapshots.repair.cold.lock().is_freeing(now);
        if is_freeing && since.is_some() {
            note_advance(snapshots);
        }
        if is_freeing && need.waited.is_none_or(|waited| waited < CONVERSION_AWAITED)
            || since > Some(began)
            || snapshots.scan(Reader::has_garbage_rows).await?
        {
            return Ok(Vec::new());
        }
        if let Some(outside) = surveyed.outside {
            let mut files = for_space(survey.unread.as_ref().unwrap_or(&survey.all), need);
            files.retain(|one| held > 0 && one.bytes >= outside);
            return Ok(files);
        }
        if need.is_hopeless(evictable) && !is_freeing {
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
    async fn garbage(&mut self, snapshots: &SnapshotState, now: Duration) -> Result<u64, FsError> {
        let time = snapshots.proposer.now();
        let pending =
            snapshots.scan(move |reader| Ok(space::pending_garbage(&reader.view_tables(), time)?));
        let pending = pending.await?;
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

/// Drops the oldest instants of each volume that has some of the `chosen` files, for as many bytes as those
/// have, but at most the `wanted` ones (V8). Returns the files to evict, and their size.
async fn drop_instants(
    snapshots: &SnapshotState,
    survey: &Survey,
    chosen: Vec<Held>,
    wanted: u64,
) -> Result<(Vec<InodeId>, u64), FsError> {
    let mut files = Vec::from_iter(chosen.iter().map(|held| held.file));
    let by_volume = snapshots.scan(move |reader| {
        let (view, mut sums) = (reader.view_tables(), BTreeMap::new());
        for held in chosen {
            let quota = space::last_row(&view, held.file)?.and_then(|row| row.quota);
            let volume = volumes::rows::above(&view, quota)?
                .first()
                .map(|(volume, _)| *volume);
            *sums.entry(volume).or_insert(0) += held.bytes;
        }
        Ok(sums)
    });
    let mut total = 0;
    for (volume, bytes) in by_volume.await? {
        let Some((volume, instants)) = volume.and_then(|one| survey.volumes.get_key_value(&one))
        else {
            total += bytes;
            continue;
        };
        let (first, freed) = instants.cut(bytes.min(wanted).max(1));
        snapshots
            .act(Act::Volume(*volume, VolumeChange::DropBefore(first)))
            .await?;
        let listed = BTreeSet::from_iter(files.iter().copied());
        files.extend(
            instants
                .files_before(first)
                .filter(|file| !listed.contains(file)),
        );
        total += freed;
    }
    Ok((files, total))
}

fn note_advance(snapshots: &SnapshotState) {
    let now = snapshots.now();
    snapshots.space.grants.lock().shortage.note_advance(now);
}

/// Whether writers, repairs or the master lack space. Repairs need it for all wanted copies.
fn needs_space(snapshots: &SnapshotState) -> Result<bool, FsError> {
    let (now, copies) = (snapshots.now(), snapshots.minions.copies(None).wanted);
    let (total, free) = total_and_free(&snapshots.minions.roster.lock(), copies);
    let need = Need {
        free,
        ..Need::default()
    };
    let is_informed = total > 0 && now >= snapshots.since + snapshots.host.settings.suspect_after;
    let is_short = snapshots.space.grants.lock().is_short(now);
    Ok(is_short
        || is_informed && need.cushion(snapshots.evictable() + snapshots.retained_bytes()) > 0
        || snapshots.is_master_low()?)
}

/// The state of the minions' space, without their garbage.
fn need(snapshots: &SnapshotState) -> Result<Need, FsError> {
    let (now, copies) = (snapshots.now(), snapshots.minions.copies(None));
    let free = writable(&snapshots.minions.roster.lock(), copies, Tier::Growth);
    Ok(Need {
        free,
        garbage: 0,
        floor: floor(snapshots)?,
        waited: waiting_since(snapshots, now).map(|since| now.saturating_sub(since)),
    })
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
