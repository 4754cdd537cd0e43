//! Evicts old rows from the masters: those of a quota beyond its bound, and the largest cause's on a full disk.
//!
//! A checkpoint copies each page that it changes, and frees the original only some checkpoints later.
//! Old rows lie on nearly all pages, so deleting them at once would need room for a second set of tables.

use super::state::SnapshotState;
use crate::space::{Room, is_full_alone};
use dfs_meta::{
    snapshots::space::{Census, SpaceChange},
    tables::{key::all, txn::Rows},
};
use dfs_proto::{error::FsError, id::InodeId, service::EvictionCause};
use std::{collections::BTreeSet, time::Duration};

/// The most steps of a scan in one tick.
const STEPS_MAX: usize = 256;
/// The least pause after a census.
const REST_MIN: Duration = Duration::from_secs(1);
/// While the disk has room, the pause is this multiple of the census's duration.
const REST_FACTOR: u32 = 10;
/// A census of more bytes is repeated only once the tables have grown by a sixteenth of them, or after [`TERM`].
const LARGE_BYTES: u64 = 64 << 20;
const TERM: Duration = Duration::from_secs(3600);

/// The census in progress, and the facts that decide the start of the next.
#[derive(Debug, Default)]
pub(super) struct Shedder {
    census: Option<Box<Census>>,
    /// The causes whose cuts are recorded.
    recorded: BTreeSet<InodeId>,
    /// The start and the end of the last measurement, and the applied log index at its start.
    began: Duration,
    ended: Duration,
    applied: u64,
    /// The size of the tables that outdates it.
    outdated_bytes: u64,
    /// Whether no single cause can pay for the full disk, so that whole snapshots must expire.
    pub(super) lacks_payer: bool,
}

impl Shedder {
    /// Runs one tick's share, and begins no step after `until`.
    pub(super) async fn step(
        &mut self,
        snapshots: &SnapshotState,
        pace: &mut Pace,
        until: Duration,
    ) -> Result<(), FsError> {
        // Without the room of the last deletions, a cause would pay twice, and then whole snapshots.
        if self.census.is_none() && snapshots.is_master_low()? && !pace.settle(snapshots).await? {
            return Ok(());
        }
        let is_short = snapshots.is_master_low()? && !is_full_alone(&snapshots.space)?;
        let tables = Room::of(&snapshots.host).unwrap_or_default().used();
        self.lacks_payer &= is_short;
        if self.census.is_none() && self.is_due(snapshots, is_short, tables) {
            (self.began, self.applied) = (snapshots.now(), snapshots.reader.applied());
            let begun = snapshots.scan(move |reader| {
                let view = reader.view_tables();
                let is_needed = is_short || view.any(all::quotas().prefix())?;
                Ok(is_needed
                    .then(|| Census::new(&view, is_short))
                    .transpose()?)
            });
            self.census = begun.await?.map(Box::new);
        }
        for _ in 0..STEPS_MAX {
            match self.census.take() {
                None => break,
                Some(census) if census.cuts.is_empty() => {
                    self.measure(snapshots, census, is_short, tables).await?
                }
                Some(census) => {
                    let Some(limit) = pace.rows(snapshots).await? else {
                        self.census = Some(census);
                        break;
                    };
                    pace.note(self.shed(snapshots, census, limit).await?);
                }
            }
            if snapshots.now() >= until {
                break;
            }
        }
        Ok(())
    }

    fn is_due(&self, snapshots: &SnapshotState, is_short: bool, tables: u64) -> bool {
        let rested = snapshots.now().saturating_sub(self.ended);
        let is_outdated = self.applied != snapshots.reader.applied()
            && rested >= self.ended.saturating_sub(self.began) * REST_FACTOR
            && (is_short || tables >= self.outdated_bytes || rested >= TERM);
        rested >= REST_MIN && (is_outdated || is_short && !self.lacks_payer)
    }

    async fn measure(
        &mut self,
        snapshots: &SnapshotState,
        mut census: Box<Census>,
        is_short: bool,
        tables: u64,
    ) -> Result<(), FsError> {
        let measured = snapshots.scan(move |reader| {
            census.measure(&reader.view_tables())?;
            Ok(census)
        });
        let mut census = measured.await?;
        if !census.is_scanning() {
            census.cut_quotas();
            self.lacks_payer = is_short && census.is_short && !census.cut_largest(tables);
            (self.ended, self.recorded) = (snapshots.now(), BTreeSet::new());
            self.outdated_bytes = match census.bytes > LARGE_BYTES && census.cuts.is_empty() {
                true => tables + census.bytes / 16,
                false => 0,
            };
        }
        self.census = (census.is_scanning() || !census.cuts.is_empty()).then_some(census);
        Ok(())
    }

    /// Deletes at most about `limit` rows, and returns their number.
    async fn shed(
        &mut self,
        snapshots: &SnapshotState,
        mut census: Box<Census>,
        limit: usize,
    ) -> Result<usize, FsError> {
        let found =
            snapshots.scan(move |reader| Ok((census.shed(&reader.view_tables(), limit)?, census)));
        let ((shed, causes), census) = found.await?;
        for inode in causes {
            if self.recorded.insert(inode) {
                let cut = &census.cuts[&inode];
                let cause = cut.quota.map_or(EvictionCause::Space, EvictionCause::Quota);
                let files = if cut.quota == Some(inode) {
                    cut.states.max(1)
                } else {
                    1
                };
                snapshots
                    .record_eviction(cause, inode, files, cut.bytes)
                    .await?;
            }
        }
        let rows = shed.deleted.len();
        if rows > 0 {
            snapshots.change_space(SpaceChange::Shed(shed)).await?;
        }
        self.census = census.is_scanning().then_some(census);
        Ok(rows)
    }
}

/// The room for each row of one step. A row's reverse rows lie on two pages of their own, up to two steps
/// share a checkpoint, and the pages of three checkpoints exist together.
const ROW_BYTES: u64 = 2 * 4096 * 2 * 3;
/// The rows of a step on a disk without room.
const ROWS_MIN: u64 = 8;
/// With room for so many copies of the tables, any checkpoint fits.
const COPIES_MAX: u64 = 3;

/// The deletions that no checkpoint is known to have.
#[derive(Debug, Default)]
pub(super) struct Pace {
    unwritten: usize,
    /// Whether checkpoints fail although they have had the whole reserve. Only the deletion of rows that
    /// await a checkpoint can then help, so nothing waits.
    is_stuck: bool,
}

impl Pace {
    /// The most rows that the next command may delete; `None` while it must wait for a checkpoint.
    pub(super) async fn rows(
        &mut self,
        snapshots: &SnapshotState,
    ) -> Result<Option<usize>, FsError> {
        let room = Room::of(&snapshots.host).unwrap_or_default();
        if room.bytes() / COPIES_MAX >= room.used() {
            self.unwritten = 0;
            return Ok(Some(usize::MAX));
        }
        let rows = usize::try_from(ROWS_MIN.max(room.bytes() / ROW_BYTES)).unwrap_or(usize::MAX);
        let is_free = self.unwritten < rows || self.settle(snapshots).await?;
        Ok(is_free.then_some(if self.is_stuck { usize::MAX } else { rows }))
    }

    /// Records a command.
    pub(super) fn note(&mut self, rows: usize) {
        self.unwritten += rows;
    }

    /// Writes the deletions, because only a checkpoint shows their room. Returns whether the room can be judged.
    pub(super) async fn settle(&mut self, snapshots: &SnapshotState) -> Result<bool, FsError> {
        let fails = || snapshots.reader.checkpoint_failure().is_some();
        let is_spent = snapshots.space.reserve.lock().is_released();
        // The periodic checkpoints repeat a failed one, while the reserve gives way.
        if self.unwritten > 0 && (!fails() || is_spent && !self.is_stuck) {
            snapshots.checkpoint().await?;
        }
        let has_failed = fails();
        self.is_stuck = has_failed && is_spent;
        if !has_failed {
            self.unwritten = 0;
        }
        Ok(self.unwritten == 0 || self.is_stuck)
    }
}
