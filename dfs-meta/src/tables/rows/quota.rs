//! Rows for quotas (`Q directory`), policies (`P directory`) and their propagation (`Z inode`).

use crate::tables::{
    key::Key,
    row::{Row, row},
};
use dfs_proto::{
    block::Copies,
    id::InodeId,
    service::QuotaOrigin,
    view::{Cookie, Limits},
};
use serde::{Deserialize, Serialize};

/// A quota's usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counted {
    /// Inodes, those without a name included.
    pub inodes: u64,
    /// Stored bytes, before replication.
    pub bytes: u64,
    /// Inodes whose entries or blocks await propagation.
    pub uncounted: u64,
}

/// The quota of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct QuotaRow {
    /// The limits.
    pub limits: Limits,
    /// The usage, including that of nested quotas.
    pub counted: Counted,
    /// The directory of the enclosing quota, which is charged too.
    pub above: Option<InodeId>,
    /// Whether the quota was removed. The row remains, without limits, until its usage is zero.
    pub removed: bool,
}

row!(QuotaRow, "quota", directory: InodeId => Key::Quota(directory));

/// A directory's part in default quotas. The row lasts while a snapshot has the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct QuotaRuleRow {
    /// The default limits of each subdirectory.
    pub each: Option<Limits>,
    /// The origin of the directory's own limits.
    pub origin: QuotaOrigin,
    /// Whether the quota may mark the subtree of a client, and must therefore outlast a default.
    pub is_mark: bool,
    /// The last limits of a deleted directory.
    pub former: Option<Limits>,
}

row!(QuotaRuleRow, "quota rule", directory: InodeId => Key::QuotaRule(directory));

/// The bytes that an inode's extended attributes add to its quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ChargeRow(pub u64);

row!(ChargeRow, "charge", inode: InodeId => Key::Charge(inode));

/// The policy of a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PolicyRow {
    /// The replica counts for the subtree.
    pub copies: Copies,
}

row!(PolicyRow, "policy", directory: InodeId => Key::Policy(directory));

/// The last policy of a deleted directory, for an undo. The row lasts while a snapshot has the directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FormerPolicyRow(pub Copies);

row!(FormerPolicyRow, "former policy", directory: InodeId => Key::FormerPolicy(directory));

/// A propagation cursor: of quota and policy over a directory's entries, or of policy over a file's
/// blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UncountedRow {
    /// The cookie of the last entry processed, or the file offset reached.
    pub after: Cookie,
    /// Whether a policy change is propagated as well as the quota.
    pub policy: bool,
}

impl Row for UncountedRow {
    type Id<'a> = InodeId;
    const VERSION: u8 = 2;
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::rows::UNCOUNTED;
    const WHAT: &'static str = "count";

    fn key<'a>(inode: Self::Id<'a>) -> Key<'a> {
        Key::Uncounted(inode)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::row;
    use crate::tables::rows::golden;

    #[test]
    fn golden_bytes() {
        let row = QuotaRow {
            limits: Limits {
                bytes: Some(300),
                inodes: None,
            },
            counted: Counted {
                inodes: 1,
                bytes: 2,
                uncounted: 3,
            },
            above: Some(InodeId(4)),
            removed: true,
        };
        golden::check(
            InodeId(5),
            &row,
            "510000000000000005",
            "0101ac0200010203010401",
        );
        golden::check(
            InodeId(5),
            &UncountedRow {
                after: 300,
                policy: true,
            },
            "5a0000000000000005",
            "02ac0201",
        );
        let rule = QuotaRuleRow {
            each: Some(row.limits),
            origin: QuotaOrigin::Exception,
            is_mark: true,
            former: None,
        };
        golden::check(
            InodeId(5),
            &rule,
            "710000000000000005",
            "010101ac0200020100",
        );
        golden::check(InodeId(5), &ChargeRow(300), "770000000000000005", "01ac02");
        // A version 1 row.
        let upgraded = row::decode(b"Z", &[1, 0xac, 2]);
        let after = 300;
        let policy = false;
        assert_eq!(upgraded, Ok(UncountedRow { after, policy }));
        let copies = Copies {
            wanted: 4,
            least: 2,
        };
        golden::check(
            InodeId(5),
            &PolicyRow { copies },
            "500000000000000005",
            "010402",
        );
    }
}
