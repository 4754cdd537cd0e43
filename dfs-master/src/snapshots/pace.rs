//! Paces the deletion of old rows, so that its checkpoints fit on a crowded master's disk.
//!
//! A checkpoint copies each page that it changes, and frees the original only some checkpoints later.
//! Old rows lie on nearly all pages, so deleting them at once would need room for a second set of tables.

use super::state::SnapshotState;
use crate::space::Room;
use dfs_proto::error::FsError;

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
