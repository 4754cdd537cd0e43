//! Singleton rows (`C counter`): file system identity, id counters, totals and log position.

use crate::tables::key::{Counter, Key};
use bytes::Bytes;
use dfs_proto::log::Chapter;
use dfs_proto::{id::FilesystemId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// The file system's identity.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FilesystemRow {
    /// The file system's id.
    pub filesystem: FilesystemId,
    /// The creation time.
    pub created: Timestamp,
}

/// The last numbers issued.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NumbersRow {
    /// The latest epoch. Each leader start begins a new one.
    pub epoch: u64,
    /// The latest minion id.
    pub minion: u32,
}

/// Maximum epochs recorded. A session from an earlier epoch is not trusted.
const EPOCHS_MAX: usize = 256;

/// The log's end at the start of each recent epoch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EpochsRow {
    /// Epochs in ascending order, each with the last log index that survived into it.
    pub epochs: Vec<(u64, u64)>,
}

impl EpochsRow {
    /// Records the start of an epoch.
    pub fn begin(&mut self, epoch: u64, log_end: u64) {
        let spare = (self.epochs.len() + 1).saturating_sub(EPOCHS_MAX);
        self.epochs.drain(..spare);
        self.epochs.push((epoch, log_end));
    }
}

/// A time in each recent epoch, in ascending order. The row needs format level 9.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EpochTimesRow(pub Vec<(u64, Timestamp)>);

impl EpochTimesRow {
    /// Records the start of an epoch.
    pub fn begin(&mut self, epoch: u64, now: Timestamp) {
        self.0
            .drain(..(self.0.len() + 1).saturating_sub(EPOCHS_MAX));
        self.0.push((epoch, now));
    }
}

/// The recent chapters of a group's history, in ascending order (M16).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ChaptersRow(pub Vec<Chapter>);

impl ChaptersRow {
    /// Records the start of a chapter.
    pub fn begin(&mut self, chapter: Chapter) {
        self.0
            .drain(..(self.0.len() + 1).saturating_sub(EPOCHS_MAX));
        self.0.push(chapter);
    }
}

/// The file system's totals.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TotalsRow {
    /// Inodes, those without a name included.
    pub inodes: u64,
    /// Bytes stored for files, in one copy.
    pub stored: u64,
    /// Blocks, those being dropped included.
    pub blocks: u64,
    /// Sessions that have not ended.
    pub sessions: u64,
}

/// The last log entry that a checkpoint includes.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct PositionRow {
    /// Index of the last entry applied; 0 before the first.
    pub index: u64,
    /// Opaque Raft state at that entry.
    pub mark: Bytes,
}

/// The 32-bit inode ids that leaders have reserved so far.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReservedInodesRow {
    /// The first unreserved id.
    pub until: u64,
}

/// The last recovery of the log from a copy. Unknown older blocks on minions may belong to entries
/// that the copy lacked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RecoveredRow {
    /// The time of the recovery.
    pub at: Timestamp,
    /// The first epoch after the recovery. Ids of earlier epochs may belong to lost entries.
    pub epoch: u64,
}

/// The number from which the current block keys derive. It is no secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeyNumberRow {
    /// The rotations so far.
    pub number: u64,
}

/// Records that all masters divide large work into steps (N14). Earlier entries replay undivided.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BoundedRow;

macro_rules! counter {
    ($row:ident, $counter:ident, $what:literal) => {
        $crate::tables::row::row!($row, $what, (): () => Key::Counter(Counter::$counter));
    };
}

pub(super) use counter;

counter!(FilesystemRow, Filesystem, "file system");
counter!(NumbersRow, Numbers, "numbers");
counter!(EpochTimesRow, EpochTimes, "times of epochs");
counter!(EpochsRow, Epochs, "epochs");
counter!(ChaptersRow, Chapters, "chapters");
counter!(BoundedRow, Bounded, "bounded commands");
counter!(TotalsRow, Totals, "totals");
counter!(PositionRow, Position, "position");
counter!(RecoveredRow, Recovered, "recovery");
counter!(KeyNumberRow, KeyNumber, "key number");
counter!(ReservedInodesRow, ReservedInodes, "reserved inodes");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let row = FilesystemRow {
            filesystem: FilesystemId(0x1f),
            created: Timestamp::EPOCH,
        };
        golden::check((), &row, "4366", "011f0000");
        let row = NumbersRow {
            epoch: 300,
            minion: 3,
        };
        golden::check((), &row, "436e", "01ac0203");
        let row = EpochsRow {
            epochs: vec![(1, 0), (2, 300)],
        };
        golden::check((), &row, "4362", "0102010002ac02");
        golden::check(
            (),
            &ChaptersRow(vec![Chapter {
                start: 4,
                after: 2,
                process: 7,
                began: Timestamp::EPOCH,
            }]),
            "4361",
            "01010402070000",
        );
        let row = TotalsRow {
            inodes: 1,
            stored: 2,
            blocks: 3,
            sessions: 4,
        };
        golden::check((), &row, "4374", "0101020304");
        let row = PositionRow {
            index: 300,
            mark: Bytes::from_static(b"m"),
        };
        golden::check((), &row, "4370", "01ac02016d");
        let row = RecoveredRow {
            at: Timestamp::EPOCH,
            epoch: 300,
        };
        golden::check((), &row, "4372", "010000ac02");
        golden::check((), &KeyNumberRow { number: 300 }, "436b", "01ac02");
        golden::check((), &ReservedInodesRow { until: 300 }, "4369", "01ac02");
    }
}
