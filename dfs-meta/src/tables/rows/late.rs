//! The rows of unsent changes: `o session` for each outbox, `d session` for a redo block, `k session` for
//! lost locks, and `C c` for pins and conflicts.

use super::counter::counter;
use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use dfs_proto::{
    id::{BlockId, InodeId, SessionId},
    session::late::SetAside,
    time::Timestamp,
};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The progress of a session's acknowledged changes. It outlives the session.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OutboxRow {
    /// The number of the last change that is applied or set aside.
    pub delivered: u64,
    /// The last changes that were set aside.
    pub aside: Option<SetAside>,
    /// The unused parts of the session's last leases of inode ids.
    pub ids: Vec<Range<u64>>,
    /// The master has taken leases from the session, which has not resumed since.
    pub is_lapsed: bool,
    /// The ticket of its last resumption. Changes with lower tickets rely on lost leases.
    pub resumed: u64,
    /// The time of the session's end, and its identity then.
    pub ended: Option<(Timestamp, Option<IdentityId>)>,
}

row!(OutboxRow, "outbox", session: SessionId => Key::Outbox(session));

/// A session's redo block. Its bytes beyond the synced length are commits that the log lacks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RedoRow {
    /// The block.
    pub block: BlockId,
    /// The epoch in which the span began.
    pub epoch: u64,
    /// The files that the session had the right to write when it named them.
    pub files: Vec<InodeId>,
}

row!(RedoRow, "redo block", session: SessionId => Key::Redo(session));

/// The locks that other sessions have taken from a silent one. A session without this row ends instead.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LostLocksRow {
    /// The files, until the client has acted on their loss.
    pub files: Vec<InodeId>,
    /// A process of an earlier release has taken over the session, and cannot learn of the files.
    pub is_outdated: bool,
}

row!(LostLocksRow, "lost locks", session: SessionId => Key::LostLocks(session));

/// The late changes that are expected, and those that were set aside.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LateRow {
    /// The snapshot on which each session's late changes build, oldest first.
    pub pins: Vec<(SessionId, Option<u32>)>,
    /// The folders of conflicts with a description of each, oldest first.
    pub folders: Vec<(InodeId, String)>,
}

counter!(LateRow, Late, "late changes");

#[cfg(test)]
mod tests {
    use super::{super::golden, *};

    #[test]
    fn the_rows_keep_their_encoding() {
        let outbox = OutboxRow {
            delivered: 9,
            aside: Some(SetAside {
                first: 8,
                last: 9,
                folders: vec![InodeId(7)],
            }),
            ids: vec![3..4, 5..6],
            is_lapsed: true,
            resumed: 4,
            ended: None,
        };
        golden::check(
            SessionId(2),
            &outbox,
            "6f0000000000000002",
            "010901080901070203040506010400",
        );
        let lost = LostLocksRow {
            files: vec![InodeId(7)],
            is_outdated: false,
        };
        golden::check(SessionId(2), &lost, "6b0000000000000002", "01010700");
        let redo = RedoRow {
            block: BlockId(5),
            epoch: 3,
            files: vec![InodeId(7)],
        };
        golden::check(SessionId(2), &redo, "640000000000000002", "0105030107");
        let late = LateRow {
            pins: vec![(SessionId(2), Some(3))],
            folders: vec![(InodeId(7), "a".to_owned())],
        };
        golden::check((), &late, "4363", "010102010301070161");
    }
}
