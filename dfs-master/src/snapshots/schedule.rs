//! Takes and expires snapshots, and collects the versions that none contains.

use super::{offsite, pins, state::SnapshotState};
use dfs_meta::{
    command::HistoryChange,
    history::{pins::PinChange, query, retention::squeezed},
    tables::{
        key::{KeyBytes, all},
        rows::HistoryRow,
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    service::{Actor, Retention},
};
use std::{collections::BTreeSet, ops::RangeInclusive, time::Duration};

/// Rows read in one step.
const PAGE: usize = 1024;
/// Maximum steps of one kind in one tick.
pub(super) const STEPS_MAX: usize = 16;
/// The wait for the space of an early expiry. The tables reuse pages after a few checkpoints.
const SQUEEZE_WAIT: RangeInclusive<Duration> = Duration::from_secs(30)..=Duration::from_secs(600);

/// The timers of snapshots, and the cursor of the scan over versions.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    taken: Option<Duration>,
    squeezed: Option<Duration>,
    /// The number of expired snapshots when the last complete scan began.
    collected: Option<usize>,
    /// That number for the scan in progress, and its last key.
    scan: Option<(usize, KeyBytes)>,
}

impl Schedule {
    /// Runs one tick's share.
    pub(crate) async fn step(&mut self, snapshots: &SnapshotState) -> Result<(), FsError> {
        let (now, (history, era)) = (snapshots.now(), snapshots.history_rows()?);
        let is_due = now
            >= self.taken.unwrap_or(snapshots.host.started)
                + snapshots.host.settings.snapshot_every;
        // A pinned base snapshot may hold the present state for hours, and then expires.
        let is_passing = history.snapshots.last().is_some_and(|last| last.is_base)
            && snapshots.pins()?.in_use().next().is_some();
        let is_wanted = (!era.is_unchanged || is_passing) && history.retention != Retention::NONE;
        if is_due && is_wanted && !snapshots.are_snapshots_paused()? {
            snapshots.change_history(HistoryChange::Snapshot).await?;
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
        let (history, era) = snapshots.history_rows()?;
        let expired = (era.next as usize).saturating_sub(history.snapshots.len());
        let retained = dfs_meta::history::pins::retained(
            &snapshots.reader.view_tables(),
            &history,
            history.retention,
        )?;
        if retained != history.snapshots {
            snapshots
                .change_history(HistoryChange::Expire(history.retention))
                .await
        } else if self.collected != Some(expired) && !self.is_overdue(now) {
            self.collect(snapshots, expired).await?;
            // With millions of versions, the next snapshot expires before each scan ends.
            match self.scan {
                None => self.squeeze(snapshots, &history, now).await,
                Some(_) => Ok(()),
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

    async fn collect(&mut self, snapshots: &SnapshotState, expired: usize) -> Result<(), FsError> {
        for _ in 0..STEPS_MAX * 2 {
            let (began, after) = self
                .scan
                .map_or((expired, None), |(began, key)| (began, Some(key)));
            let (keys, next) = query::expired(&snapshots.reader.view_tables(), after, PAGE)?;
            match keys.is_empty() {
                true => tokio::task::yield_now().await,
                false => {
                    snapshots
                        .change_history(HistoryChange::Collect(keys))
                        .await?
                }
            }
            self.scan = next.map(|key| (began, key));
            if next.is_none() {
                self.collected = Some(began);
                break;
            }
        }
        Ok(())
    }

    /// Expires snapshots early while the master's disk is low, once the space of the last ones is back.
    async fn squeeze(
        &mut self,
        snapshots: &SnapshotState,
        history: &HistoryRow,
        now: Duration,
    ) -> Result<(), FsError> {
        let (pins, mut unpinned) = (snapshots.pins()?, history.snapshots.clone());
        let pinned = BTreeSet::from_iter(pins.of_names().chain(pins.in_use()));
        unpinned.retain(|one| !pinned.contains(&one.number));
        let step = squeezed(&unpinned, history.retention);
        if step.is_none() && pins.readers.is_empty() {
            return Ok(());
        }
        let waited = self
            .squeezed
            .map_or(Duration::MAX, |at| now.saturating_sub(at));
        let has_versions = snapshots
            .reader
            .view_tables()
            .any(all::versions().prefix())?;
        let is_due =
            waited >= *SQUEEZE_WAIT.start() && has_versions && snapshots.is_master_low()?;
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
                .change_history(HistoryChange::Expire(step))
                .await?;
            self.squeezed = Some(now);
        }
        Ok(())
    }
}
