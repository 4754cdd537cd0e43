//! The rows of a session (`S session`).
//!
//! - `O session inode`: an open inode.
//! - `R session sequence`: a cached reply. Sequence 0 holds the session's progress.
//! - `L inode session owner`: an owner's locked ranges, which `K session inode` counts.

use crate::tables::{
    key::Key,
    row::{Row, row},
};
use dfs_proto::{
    change::Changed,
    error::FsError,
    id::{BlockId, InodeId, SessionId},
    session::{LockOwner, locks::Span},
    time::Timestamp,
};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// A session.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SessionRow {
    /// The client's host, for display.
    pub host: String,
    /// The client's purpose, for display.
    pub purpose: String,
    /// When the session began.
    pub opened: Timestamp,
    /// Whether the session has ended and its rows await removal.
    pub ended: bool,
    /// The identity that may use the session (T3).
    pub owner: Option<IdentityId>,
    /// The unused inode ids for deferred changes, if the session uses write-behind.
    pub ids: Option<Range<u64>>,
    /// The session has been silent for a term, so no leader waits for it.
    pub dormant: bool,
    /// The session caches only for a short lease after each renewal.
    pub has_short_leases: bool,
    /// The hours for which leaders have found the session dormant, from the first one on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub silent_hours: Option<u32>,
}

impl Row for SessionRow {
    type Id<'a> = SessionId;
    const VERSION: u8 = 6;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::SESSION;
    const WHAT: &'static str = "session";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Session(id)
    }

    fn version(&self) -> u8 {
        5 + u8::from(self.silent_hours.is_some())
    }
}

/// The open blocks of a session up to this one have lost their writer to a reset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AbandonedRow(pub BlockId);

row!(AbandonedRow, "abandoned blocks", session: SessionId => Key::Abandoned(session));

/// Records that a session holds an inode open.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct OpenRow {
    /// Another session wrote to the file while this one was unreachable after a master restart.
    /// Writes that this session still buffers are older, and must not be committed.
    pub overtaken: bool,
    /// The session created or acquired the inode for write-behind, and may hold deferred changes of it.
    pub deferring: bool,
}

impl Row for OpenRow {
    type Id<'a> = (SessionId, InodeId);
    const VERSION: u8 = 3;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::OPEN;
    const WHAT: &'static str = "open inode";

    fn key<'a>((session, inode): Self::Id<'a>) -> Key<'a> {
        Key::Open { session, inode }
    }
}

/// The content of a cached reply.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly all of them are the large variant, and none lives long"
)]
pub enum Remembered {
    /// The verbatim reply.
    Answer(Result<Changed, FsError>),
    /// The reply to an open. Its view is large, so a retry rebuilds it. That is safe because the
    /// session still holds the inode open.
    Opened(InodeId),
}

/// The cached reply to a request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplyRow {
    /// The log entry that applied the request.
    pub index: u64,
    /// The reply.
    pub answer: Remembered,
}

row!(ReplyRow, "reply", (session, sequence): (SessionId, u64) => Key::Reply { session, sequence });

/// A session's progress through its request sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ProgressRow {
    /// The session has received the replies to all sequences below this.
    pub all_below: u64,
    /// The largest sequence that was applied.
    pub highest: u64,
}

row!(ProgressRow, "progress", session: SessionId => Key::Reply { session, sequence: 0 });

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
        let row = SessionRow {
            host: "h".to_owned(),
            purpose: "mount".to_owned(),
            opened: Timestamp::EPOCH,
            ended: false,
            owner: Some(IdentityId(9)),
            ids: Some(4..7),
            dormant: false,
            has_short_leases: false,
            silent_hours: None,
        };
        golden::check(
            SessionId(5),
            &row,
            "530000000000000005",
            "050168056d6f756e7400000001090104070000",
        );
        let silent = SessionRow {
            silent_hours: Some(3),
            ..row.clone()
        };
        let value = "060168056d6f756e74000000010901040700000103";
        golden::check(SessionId(5), &silent, "530000000000000005", value);
        let released = SessionRow::upgrade(3, b"\x01h\x05mount\0\0\0\x01\x09\x01\x04\x07");
        assert_eq!(released.as_ref(), Some(&row));
        let upgraded = SessionRow::upgrade(1, b"\x01h\x05mount\0\0\0");
        assert_eq!(
            upgraded,
            Some(SessionRow {
                owner: None,
                ids: None,
                ..row
            })
        );
        let id = (SessionId(5), InodeId(3));
        let row = OpenRow {
            overtaken: true,
            deferring: false,
        };
        golden::check(id, &row, "4f00000000000000050000000000000003", "030100");
        assert_eq!(OpenRow::upgrade(2, &[1]), Some(row));
        assert_eq!(OpenRow::upgrade(1, &[]), Some(OpenRow::default()));
    }

    #[test]
    fn reply_golden_bytes() {
        let row = ReplyRow {
            index: 300,
            answer: Remembered::Answer(Err(FsError::NotFound)),
        };
        let id = (SessionId(5), 1);
        golden::check(
            id,
            &row,
            "5200000000000000050000000000000001",
            "01ac02000100",
        );
        let row = ProgressRow {
            all_below: 2,
            highest: 3,
        };
        golden::check(
            SessionId(5),
            &row,
            "5200000000000000050000000000000000",
            "010203",
        );
    }

    #[test]
    fn lock_golden_bytes() {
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
