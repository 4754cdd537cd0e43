//! Rows that retain the old places of moved bytes, because a backup of the masters refers to them.
//!
//! - `C K`: the latest backups.
//! - `r block`: bytes have moved out of the block since a backup began.
//!
//! Both need format level 14.

use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use dfs_proto::{id::BlockId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// The latest backups. Their numbers rise, also across leaders.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupRow {
    /// The newest backup that has begun.
    pub number: u64,
    /// Its start.
    pub began: Timestamp,
    /// It refers only to blocks before this one.
    pub before: BlockId,
    /// Nothing is retained for backups with a lower number.
    pub floor: u64,
    /// The start of the newest backup that is known to be complete.
    pub stored: Option<Timestamp>,
    /// The time at which its blocks gave way for lack of space.
    pub given_up: Option<Timestamp>,
}

row!(BackupRow, "backups", (): () => Key::Counter(Counter::Backup));

/// Exempts a block from collection, punches and compaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RetainedRow {
    /// The newest backup that had begun at the last move.
    pub backup: u64,
    /// The start of that backup.
    pub began: Timestamp,
}

row!(RetainedRow, "retained block", id: BlockId => Key::Retained(id));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let began = Timestamp::EPOCH;
        let row = BackupRow {
            number: 3,
            began,
            before: BlockId(9),
            floor: 2,
            stored: Some(began),
            given_up: None,
        };
        golden::check((), &row, "434b", "01030000090201000000");
        let row = RetainedRow { backup: 3, began };
        golden::check(BlockId(9), &row, "720000000000000009", "01030000");
    }
}
