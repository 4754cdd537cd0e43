//! The minion row (`M minion`): its latest registration, drain state and owner.

use crate::tables::{key::Key, row::Row};
use dfs_proto::{id::MinionId, minion::Registration};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};

/// A minion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinionRow {
    /// The latest registration.
    pub registration: Registration,
    /// Counts its registrations.
    pub incarnation: u64,
    /// Whether the minion is being drained.
    pub drains: bool,
    /// The identity that may use the number (T3).
    pub owner: Option<IdentityId>,
}

impl Row for MinionRow {
    type Id<'a> = MinionId;
    const VERSION: u8 = 3;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::rows::MINION;
    const WHAT: &'static str = "minion";

    fn key<'a>(id: Self::Id<'a>) -> Key<'a> {
        Key::Minion(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{row, rows::golden};
    use dfs_proto::{
        id::{DiskId, FilesystemId},
        minion::DiskState,
    };

    #[test]
    fn golden_bytes() {
        let row = MinionRow {
            registration: Registration {
                filesystem: Some(FilesystemId(2)),
                minion: Some(MinionId(1)),
                addresses: vec!["a:1".to_owned()],
                host: "h".to_owned(),
                rack: String::new(),
                build: "0".to_owned(),
                disks: vec![DiskState {
                    disk: DiskId(2),
                    path: "p".to_owned(),
                    bytes_total: 3,
                    bytes_free: 2,
                    bytes_used: 1,
                    blocks: 4,
                    failed: None,
                }],
            },
            incarnation: 3,
            drains: true,
            owner: None,
        };
        golden::check(
            MinionId(1),
            &row,
            "4d00000001",
            "03010201010103613a310168000130010201700302010400030100",
        );
        // Each earlier version lacks one more field.
        let mut old = row::encode(&row, Vec::new());
        old.pop();
        old[0] = 2;
        assert_eq!(row::decode::<MinionRow>(b"M", &old).expect("is read"), row);
        old.pop();
        old[0] = 1;
        let upgraded: MinionRow = row::decode(b"M", &old).expect("is read");
        let row = MinionRow {
            drains: false,
            ..row
        };
        assert_eq!(upgraded, row);
    }
}
