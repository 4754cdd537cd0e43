//! Lock rows: an owner's ranges (`L inode session owner`) and a session's counts (`K session
//! inode`).

use crate::tables::{key::Key, row::row};
use dfs_proto::{
    id::{InodeId, SessionId},
    session::{LockOwner, locks::Span},
};
use serde::{Deserialize, Serialize};

/// One owner's locks on an inode; never empty.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LockRow {
    /// Sorted and disjoint. Adjacent spans of the same kind are merged.
    pub spans: Vec<Span>,
}

row!(LockRow, "lock", (inode, owner): (InodeId, LockOwner) => Key::Lock {
    inode,
    session: owner.session,
    owner: owner.number,
});

/// A session's count of locked ranges on an inode; never zero. Before level 10, inode 0 has the total.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LockedRow {
    /// The number of ranges.
    pub ranges: u32,
}

row!(LockedRow, "count of locks", (session, inode): (SessionId, InodeId) => Key::Locked {
    session, inode
});

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;
    use dfs_proto::{
        extent::FileRange,
        session::{LOCK_END_MAX, LockKind},
    };

    #[test]
    fn golden_bytes() {
        let span = |start, end, kind| Span {
            range: FileRange { start, end },
            kind,
            pid: 300,
        };
        let row = LockRow {
            spans: vec![
                span(0, 1, LockKind::Shared),
                span(1, LOCK_END_MAX, LockKind::Exclusive),
            ],
        };
        let owner = LockOwner {
            session: SessionId(5),
            number: 6,
        };
        golden::check(
            (InodeId(3), owner),
            &row,
            "4c000000000000000300000000000000050000000000000006",
            "0102000100ac020180808080808080808001\
             01ac02",
        );
        golden::check(
            (SessionId(5), InodeId(3)),
            &LockedRow { ranges: 2 },
            "4b00000000000000050000000000000003",
            "0102",
        );
    }
}
