//! Takes and expires snapshots, collects the versions that none contains, and builds the index of changes.

use super::{
    offsite, pins,
    shedding::{Pace, Shedder},
    state::SnapshotState,
};
use crate::folder;
use dfs_meta::{
    command::SnapshotChange,
    snapshots::{expiry::Sweep, pins::PinChange, retention::squeezed},
    tables::{
        key::all,
        level::{self, Level},
        rows::{IndexRow, SnapshotsRow, TrashRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    service::{Actor, Retention},
};
use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

/// Rows read in one step.
const PAGE: usize = 512;
/// Maximum steps of one kind in one tick.
pub(super) const STEPS_MAX: usize = 16;
/// No further step of a kind begins after this time in one tick, because other periodic work waits.
pub(super) const SLICE: Duration = Duration::from_millis(250);
/// The wait for the space of an early expiry. The tables reuse pages after a few checkpoints.
const SQUEEZE_WAIT: RangeInclusive<Duration> = Duration::from_secs(30)..=Duration::from_secs(600);

/// The timers of snapshots, and the cursor of the scan over versions.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    taken: Option<Duration>,
    squeezed: Option<Duration>,
    sweep: Sweep,
    shedder: Shedder,
    pace: Pace,
    format: folder::Raised,
}

impl Schedule {
    /// Runs one tick's share.
    pub(crate) async fn step(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        snapshots.comparisons.lock().expire(snapshots.now());
        snapshots.forgets.lock().expire(snapshots.now());
        let indexed = self.index(snapshots).await;
        let switched = self.switch_trash(snapshots).await;
        let until = snapshots.now() + SLICE;
        let shed = self.shedder.step(snapshots, &mut self.pace, until).await;
        let rotated = self.rotate(snapshots).await;
        rotated.and(indexed).and(switched).and(shed)
    }

    /// Opens the trash, and closes it while removals must free their rows.
    async fn switch_trash(&self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let row = snapshots.reader.view_tables().row::<TrashRow>(())?;
        let is_known = row.is_some() || self.format.admits_index();
        let is_open = !snapshots.are_snapshots_paused()?;
        if is_known && row.map(|row| row.is_open) != Some(is_open) {
            snapshots
                .change_snapshots(SnapshotChange::Trash(is_open))
                .await?;
        }
        Ok(())
    }

    /// Builds the index of changes while the masters have room.
    async fn index(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let until = snapshots.now() + SLICE / 2;
        for _ in 0..STEPS_MAX {
            let row = snapshots.reader.view_tables().row::<IndexRow>(())?;
            if !snapshots.space.reserve.lock().read_only() {
                let is_latest = level::has(&snapshots.reader.view_tables(), Level::LATEST)?;
                let raised = self.format.cover(&*snapshots.host.disk, is_latest);
                raised.map_err(super::requests::unavailable)?;
            }
            let is_complete = row.is_some_and(|row| row.filling.is_none());
            if is_complete || snapshots.now() >= until || snapshots.are_snapshots_paused()? {
                break;
            }
            snapshots.change_snapshots(SnapshotChange::Index).await?;
        }
        Ok(())
    }

    async fn rotate(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let (now, (history, era)) = (snapshots.now(), snapshots.history_rows()?);
        let is_due = now
            >= self.taken.unwrap_or(snapshots.host.started)
                + snapshots.host.settings.snapshot_every;
        // A pinned base snapshot may hold the present state for hours, and then expires.
        let is_passing = history.snapshots.last().is_some_and(|last| last.is_base)
            && snapshots.pins()?.in_use().next().is_some();
        let is_wanted = (!era.is_unchanged || is_passing) && history.retention != Retention::NONE;
        if is_due && is_wanted && !snapshots.are_snapshots_paused()? {
            snapshots.change_snapshots(SnapshotChange::Snapshot).await?;
            self.taken = Some(now);
        }
        offsite::review(snapshots).await?;
        let Ok(_lock) = snapshots.lock.try_lock() else {
            return Ok(());
        };
        if snapshots.undo_row()?.is_some_and(|undo| undo.is_running()) {
            return Ok(());
        }
        pins::review(snapshots).await?;
        let history = snapshots.history_rows()?.0;
        let has_expired = self.sweep.is_due(&snapshots.reader.view_tables())?;
        let retained = dfs_meta::snapshots::pins::retained(
            &snapshots.reader.view_tables(),
            &history,
            history.retention,
        )?;
        if retained != history.snapshots {
            snapshots
                .change_snapshots(SnapshotChange::Expire(history.retention))
                .await
        } else if has_expired && !self.is_overdue(now) {
            self.collect(snapshots).await?;
            // With millions of versions, the next snapshot expires before each scan ends.
            match self.sweep.is_running() {
                false => self.squeeze(snapshots, &history, now).await,
                true => Ok(()),
            }
        } else {
            self.squeeze(snapshots, &history, now).await
        }
    }

    /// Whether the last early expiry has had all its time.
    fn is_overdue(&mut self, now: Duration) -> bool {
        self.squeezed
            .take_if(|at| now >= *at + *SQUEEZE_WAIT.end())
            .is_some()
    }

    async fn collect(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let until = snapshots.now() + SLICE;
        for _ in 0..STEPS_MAX * 4 {
            let Some(limit) = self.pace.rows(snapshots).await? else {
                break;
            };
            // The search advances only once its findings are deleted.
            let (mut sweep, limit) = (self.sweep.clone(), limit.min(PAGE));
            let found = snapshots
                .scan(move |reader| Ok((sweep.step(&reader.view_tables(), limit)?, sweep)));
            let (keys, sweep) = found.await?;
            self.pace.note(keys.len());
            if !keys.is_empty() {
                snapshots
                    .change_snapshots(SnapshotChange::Collect(keys))
                    .await?;
            }
            self.sweep = sweep;
            if !self.sweep.is_running() || snapshots.now() >= until {
                break;
            }
        }
        Ok(())
    }

    /// Expires snapshots early while the master's disk is low, once the space of the last ones is back.
    async fn squeeze(
        &mut self,
        snapshots: &SnapshotState,
        history: &SnapshotsRow,
        now: Duration,
    ) -> Result<(), FsError> {
        let (pins, mut unpinned) = (snapshots.pins()?, history.snapshots.clone());
        let pinned = BTreeSet::from_iter(pins.of_names().chain(pins.in_use()));
        unpinned.retain(|one| !one.is_base && !pinned.contains(&one.number));
        let step = squeezed(&unpinned, history.retention);
        if !self.shedder.lacks_payer || step.is_none() && pins.readers.is_empty() {
            return Ok(());
        }
        let waited = self
            .squeezed
            .map_or(Duration::MAX, |at| now.saturating_sub(at));
        let has_versions =
            snapshots.scan(|reader| Ok(reader.view_tables().any(all::versions().prefix())?));
        let is_due = waited >= *SQUEEZE_WAIT.start()
            && self.pace.settle(snapshots).await?
            && snapshots.is_master_low()?
            && has_versions.await?;
        // The next leader has room for the snapshots.
        if is_due && !crate::space::is_full_alone(&snapshots.space)? {
            let Some(step) = step else {
                self.squeezed = Some(now);
                return snapshots.change_pins(PinChange::EndReads).await;
            };
            let detail = format!("the master's disk is nearly full: keeping only {step}");
            tracing::info!("expiring snapshots early: {detail}");
            snapshots
                .trust
                .record(Actor::Master, "snapshots", detail)
                .await?;
            snapshots
                .change_snapshots(SnapshotChange::Expire(step))
                .await?;
            self.squeezed = Some(now);
        }
        Ok(())
    }
}
