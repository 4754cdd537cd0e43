//! The singleton rows of snapshots: `C e` the era, `C h` the retained snapshots, `C u` the undo.

mod job;
mod pins;
mod space;
mod trash;

pub use job::{Aim, Cause, Job, JobsRow};
pub use pins::{Cloning, JobPin, Named, PinsRow};
pub use space::SnapshotSpaceRow;
pub use trash::{Claim, TrashRow};

use crate::tables::key::{Counter, Key};
use dfs_proto::{
    id::InodeId,
    service::{OffsiteDetails, Retention, UndoReport, UndoRequest},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::Range};

/// The time since the last snapshot. Every change reads this row, so it is small.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EraRow {
    /// The number of the next snapshot, which stamps the rows that change.
    pub next: u32,
    /// The newest retained snapshot.
    pub newest: Option<u32>,
    /// Whether no file has changed since that snapshot.
    pub is_unchanged: bool,
}

/// A retained snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    /// The number.
    pub number: u32,
    /// The time, which never precedes that of an earlier snapshot.
    pub time: Timestamp,
    /// Whether only a pin or the trash retains it. It is not listed, and displaces no other snapshot.
    pub is_base: bool,
}

/// The retained snapshots.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HistoryRow {
    /// The retention.
    pub retention: Retention,
    /// The snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
}

impl HistoryRow {
    /// The newest retained snapshot among these numbers.
    pub fn newest_in(&self, numbers: Range<u32>) -> Option<Snapshot> {
        let below = self
            .snapshots
            .partition_point(|one| one.number < numbers.end);
        let newest = self.snapshots[..below].last();
        newest.copied().filter(|one| one.number >= numbers.start)
    }
}

/// The progress of an undo. As a row, the last one that has ended, or one that runs alone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UndoRow {
    /// The request.
    pub request: UndoRequest,
    /// Unused fields, which rows and log entries of commit 4455e92 have.
    pub unused: (u32, Vec<Range<u64>>),
    /// The offset of the last extent examined, while a large file is half restored.
    pub resume: Option<u64>,
    /// The progress.
    pub report: UndoReport,
}

impl UndoRow {
    /// Whether names remain to be restored.
    pub fn is_running(&self) -> bool {
        self.report.done < self.report.names && self.report.failure.is_none()
    }
}

super::counter::counter!(EraRow, Era, "era");
super::counter::counter!(HistoryRow, History, "history");
super::counter::counter!(UndoRow, Undo, "undo");

/// An undo or clone in progress.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Running {
    /// Its progress.
    pub undo: UndoRow,
    /// Its aim, unless commit 4455e92 has begun it.
    pub job: Option<Job>,
    /// The directory and inode of a large file that is half restored.
    pub partial: Option<(InodeId, InodeId)>,
}

/// The jobs that take turns, by their tokens. The row needs format level 8.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RunningRow(pub BTreeMap<u64, Running>);

super::counter::counter!(RunningRow, Running, "running jobs");

/// The undos before the latest, for callers that repeat their request to another leader.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UndoneRow {
    /// The token and report of each, newest first.
    pub reports: Vec<(u64, UndoReport)>,
}

super::counter::counter!(UndoneRow, Undone, "earlier undos");

/// The options and the upkeep of off-site backups. The row needs format level 9.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OffsiteRow(pub OffsiteDetails);

super::counter::counter!(OffsiteRow, Offsite, "off-site backups");
super::counter::counter!(TrashRow, Trash, "trash");

#[cfg(test)]
mod tests {
    use super::{super::golden, *};

    #[test]
    fn golden() {
        let era = EraRow {
            next: 5,
            newest: Some(4),
            is_unchanged: true,
        };
        golden::check((), &era, "4365", "0105010401");
        let time = Timestamp {
            seconds: 3,
            nanos: 0,
        };
        let history = HistoryRow {
            retention: Retention::default(),
            snapshots: vec![Snapshot {
                number: 4,
                time,
                is_base: false,
            }],
        };
        golden::check((), &history, "4368", "013c180e0104060000");
    }
}
