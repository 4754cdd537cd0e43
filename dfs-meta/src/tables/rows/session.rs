//! Rows for sessions (`S session`) and their open inodes (`O session inode`).

use crate::tables::{
    key::Key,
    row::{Row, row},
};
use dfs_proto::{
    id::{BlockId, InodeId, SessionId},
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
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::rows::SESSION;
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
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::rows::OPEN;
    const WHAT: &'static str = "open inode";

    fn key<'a>((session, inode): Self::Id<'a>) -> Key<'a> {
        Key::Open { session, inode }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;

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
}
