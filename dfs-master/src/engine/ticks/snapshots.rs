//! Leader methods that read and change the snapshot rows, and measure free space for early expiry.

use crate::{
    cluster::total_and_free,
    engine::{
        command::{Act, HistoryChange},
        leader::Leader,
    },
    history::retention::PAUSE_PERCENT,
    tables::{
        rows::{EraRow, HistoryRow, UndoRow},
        txn::Rows,
    },
};
use dfs_proto::{error::FsError, service::Snapshots};

impl Leader {
    /// Logs a change of the history.
    pub async fn change_history(&self, change: HistoryChange) -> Result<(), FsError> {
        self.act(Act::History(change)).await.map(drop)
    }

    /// The retained snapshots and the era after them.
    pub fn history_rows(&self) -> Result<(HistoryRow, EraRow), FsError> {
        let view = self.reader.view_tables();
        Ok((
            view.row(())?.unwrap_or_default(),
            view.row(())?.unwrap_or_default(),
        ))
    }

    /// The latest undo.
    pub fn undo_row(&self) -> Result<Option<UndoRow>, FsError> {
        Ok(self.reader.view_tables().row(())?)
    }

    /// The retained snapshots, for display.
    pub fn snapshots(&self) -> Result<Snapshots, FsError> {
        let (history, era) = self.history_rows()?;
        let lasting = history.snapshots.iter().filter(|one| !one.is_base);
        Ok(Snapshots {
            retention: history.retention,
            times: lasting.map(|one| one.time).collect(),
            has_changed: !era.is_unchanged
                || history.snapshots.last().is_some_and(|one| one.is_base),
        })
    }

    /// The free space of the minions or of the master's disk, whichever is less, in percent.
    pub fn free_percent(&self) -> Result<u64, FsError> {
        let copies = self.copies(None).wanted;
        let minions = total_and_free(&self.roster.lock(), copies);
        let reusable = self.reader.reusable_bytes()?;
        let disk = self.host.disk.space().ok();
        let master = disk.map_or((0, 0), |disk| {
            (disk.total, disk.free.saturating_add(reusable))
        });
        let percent = |(total, free): (u64, u64)| free.checked_div(total / 100).unwrap_or(100);
        Ok(percent(minions).min(percent(master)))
    }

    /// Whether a lack of space stops automatic snapshots.
    pub fn are_snapshots_paused(&self) -> Result<bool, FsError> {
        Ok(self.free_percent()? < PAUSE_PERCENT || self.space.reserve.lock().read_only())
    }
}
