//! Reads and changes the snapshot rows, and checks the space on the master's disk.

use super::state::SnapshotState;
use crate::{sessions::stuck, space::Room};
use dfs_host::report::evicted;
use dfs_meta::{
    command::{Act, SnapshotChange},
    snapshots::{
        pins::PinChange,
        retention::{LOW_PERCENT, PAUSE_PERCENT},
        space::{SpaceChange, path_of},
    },
    tables::{
        rows::{EraRow, SnapshotSpaceRow, SnapshotsRow, UndoRow},
        txn::Rows,
    },
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    service::{Actor, Eviction, EvictionCause, OffsiteChange, SnapshotSpace, Snapshots},
};

impl SnapshotState {
    /// Logs a change of the history.
    pub async fn change_snapshots(&self, change: SnapshotChange) -> Result<(), FsError> {
        let takes_snapshot = matches!(
            change,
            SnapshotChange::Snapshot
                | SnapshotChange::Pin(
                    PinChange::Name(_)
                        | PinChange::Clone(Some((_, true)))
                        | PinChange::Offsite(OffsiteChange::Begin(..))
                )
        );
        // The log lags behind each redo block by another time, and a snapshot must be of one moment (R2).
        let paused = match takes_snapshot {
            true => Some(self.sessions.end_spans(|_| true).await?),
            false => None,
        };
        // An automatic snapshot still protects all other files.
        if let (Some((_, unreplayed)), SnapshotChange::Pin(_)) = (&paused, &change)
            && let Some(session) = unreplayed.first()
        {
            return Err(stuck(*session));
        }
        self.act(Act::Snapshots(change)).await.map(drop)
    }

    /// The retained snapshots and the era after them.
    pub fn history_rows(&self) -> Result<(SnapshotsRow, EraRow), FsError> {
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

    /// Logs a change about the space of old contents.
    pub async fn change_space(&self, change: SpaceChange) -> Result<(), FsError> {
        self.change_snapshots(SnapshotChange::Space(change)).await
    }

    /// Records an eviction before it begins, so that no crash hides it.
    pub(super) async fn record_eviction(
        &self,
        cause: EvictionCause,
        largest: InodeId,
        files: u64,
        bytes: u64,
    ) -> Result<(), FsError> {
        let limit = crate::repair::retire::NAMES_MAX;
        let path = self.scan(move |reader| Ok(path_of(&reader.view_tables(), largest, limit)?));
        let path = path.await?.unwrap_or_default();
        let eviction = Eviction {
            at: self.proposer.now(),
            cause,
            files,
            bytes,
            largest,
            path,
        };
        let detail = evicted(&eviction);
        tracing::info!("evicting from the snapshots: {detail}");
        self.change_space(SpaceChange::Record(eviction)).await?;
        self.trust.record(Actor::Master, "evict", detail).await
    }

    /// The settings and records about the space of old contents.
    pub fn snapshot_space_row(&self) -> Result<SnapshotSpaceRow, FsError> {
        Ok(self.reader.view_tables().row(())?.unwrap_or_default())
    }

    /// The space of old contents, for display.
    pub fn snapshot_space(&self) -> Result<SnapshotSpace, FsError> {
        let row = self.snapshot_space_row()?;
        Ok(SnapshotSpace {
            held: self.held(),
            floor: row.floor,
            evicted_files: row.evicted_files,
            evicted_bytes: row.evicted_bytes,
        })
    }

    /// Whether the master's disk is so full that snapshots expire early.
    pub fn is_master_low(&self) -> Result<bool, FsError> {
        Ok(self.has_less_room(LOW_PERCENT))
    }

    /// Whether a lack of space on the master's disk stops automatic snapshots.
    pub fn are_snapshots_paused(&self) -> Result<bool, FsError> {
        Ok(self.has_less_room(PAUSE_PERCENT) || self.space.reserve.lock().read_only())
    }

    fn has_less_room(&self, percent: u64) -> bool {
        Room::of(&self.host).is_ok_and(|room| room.is_below(percent))
    }
}
