//! Measures the blocks that backups retain, and releases them after a newer backup, by age, or for space (D8).

use super::state::SnapshotState;
use dfs_host::settings::show_bytes;
use dfs_meta::{
    command::{Act, BackupChange},
    reader::retained,
    tables::{key::all, rows::BackupRow, txn::Rows},
};
use dfs_proto::{error::FsError, id::BlockId, service::BackupSpace};
use std::{sync::atomic::Ordering, time::Duration};

/// The pause after each step of a pass, which is taken at its end.
const REST_PER_STEP: Duration = Duration::from_secs(2);

/// A pass over the retained blocks.
#[derive(Debug, Default)]
pub(super) struct Retainer {
    /// The backups at its start. Their change begins a new pass at once.
    backups: Option<BackupRow>,
    after: Option<BlockId>,
    bytes: u64,
    steps: u32,
    rests_until: Duration,
}

impl Retainer {
    /// Runs one tick's share. Returns whether blocks give way because the cluster `needs_space`.
    pub(super) async fn step(
        &mut self,
        snapshots: &SnapshotState,
        needs_space: bool,
    ) -> Result<bool, FsError> {
        let row = || snapshots.reader.view_tables().row::<BackupRow>(());
        let Some(earlier) = row()? else {
            return Ok(false);
        };
        let has_any =
            snapshots.scan(|reader| Ok(reader.view_tables().any(all::retained().prefix())?));
        let gives_way = needs_space && has_any.await?;
        if gives_way && earlier.floor <= earlier.number {
            tracing::info!(
                "space is short: freeing {} of moved data that the last `dfs backup` refers to; run it again",
                show_bytes(snapshots.retained_bytes())
            );
            snapshots.act(Act::Backup(BackupChange::GiveUp)).await?;
        }
        let backups = row()?.unwrap_or(earlier);
        if self.backups != Some(backups) {
            *self = Retainer::default();
            self.backups = Some(backups);
        }
        if gives_way || snapshots.now() >= self.rests_until {
            self.advance(snapshots, backups).await?;
        }
        Ok(gives_way)
    }

    async fn advance(
        &mut self,
        snapshots: &SnapshotState,
        backups: BackupRow,
    ) -> Result<(), FsError> {
        let (now, after) = (snapshots.proposer.now(), self.after.unwrap_or(BlockId(0)));
        let found = snapshots.scan(move |reader| {
            Ok(retained::review(
                &reader.view_tables(),
                &backups,
                now,
                after,
            )?)
        });
        let found = found.await?;
        if !found.outdated.is_empty() {
            let release = BackupChange::Release(found.outdated);
            snapshots.act(Act::Backup(release)).await?;
        }
        (self.after, self.bytes, self.steps) =
            (found.last, self.bytes + found.bytes, self.steps + 1);
        if self.after.is_none() {
            snapshots
                .retained
                .store(std::mem::take(&mut self.bytes), Ordering::Relaxed);
            self.rests_until = snapshots.now() + REST_PER_STEP * std::mem::take(&mut self.steps);
        }
        Ok(())
    }
}

impl SnapshotState {
    /// The bytes that only backups need, as of the last pass.
    pub fn retained_bytes(&self) -> u64 {
        self.retained.load(Ordering::Relaxed)
    }

    /// The newest recent backup, for display.
    pub fn backup_space(&self) -> Result<Option<BackupSpace>, FsError> {
        let row = self.reader.view_tables().row::<BackupRow>(())?;
        Ok(row.and_then(|row| row.space(self.retained_bytes(), self.proposer.now())))
    }
}
