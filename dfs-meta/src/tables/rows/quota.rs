//! The rules of directories: quotas (`Q directory`), policies (`P directory`), their propagation (`Z inode`),
//! and from format level 15 on volumes (`u directory`).

use crate::tables::{
    key::Key,
    row::{Row, row},
};
use dfs_proto::{
    block::Copies,
    id::{InodeId, SessionId},
    service::QuotaOrigin,
    view::{Cookie, Limits},
};
use dfs_trust::IdentityId;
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
    const EARLIER: &'static [&'static [u8]] = crate::tables::earlier::UNCOUNTED;
    const WHAT: &'static str = "count";

    fn key<'a>(inode: Self::Id<'a>) -> Key<'a> {
        Key::Uncounted(inode)
    }
}

/// A session, with the facts by which a later session of the same mount is recognised.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Holder {
    /// The session.
    pub session: SessionId,
    /// Its host.
    pub host: String,
    /// Its purpose, which names the mount point.
    pub purpose: String,
    /// Its identity.
    pub identity: Option<IdentityId>,
}

/// An owner that has lost the volume.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Former {
    /// The owner.
    pub holder: Holder,
    /// The name by which its containers know the volume.
    pub name: String,
    /// Whether the fence also binds the later sessions of its mount.
    pub binds_mount: bool,
}

/// A volume. Its directory has a quota, which marks all inodes below. The row lasts while a snapshot has
/// that directory.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct VolumeRow {
    /// The directory's name at the last claim.
    pub name: String,
    /// Whether all mounts may change the volume.
    pub is_shared: bool,
    /// The present or last owner.
    pub last: Option<Holder>,
    /// Whether that owner still has the volume.
    pub is_held: bool,
    /// The former owners that have not surrendered.
    pub fenced: Vec<Former>,
    /// The first snapshot since the directory is a volume. Earlier ones may lack single files.
    pub since: u32,
    /// The snapshots before this one have lost the volume, unless they have a name (V8).
    pub dropped_before: u32,
}

impl VolumeRow {
    /// The present owner.
    pub fn owner(&self) -> Option<&Holder> {
        self.last.as_ref().filter(|_| self.is_held)
    }
}

row!(VolumeRow, "volume", directory: InodeId => Key::Volume(directory));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::{row, rows::golden};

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

    #[test]
    fn volume_golden_bytes() {
        let holder = |session| Holder {
            session: SessionId(session),
            host: "h".to_owned(),
            purpose: "p".to_owned(),
            identity: Some(IdentityId(9)),
        };
        let row = VolumeRow {
            name: "db".to_owned(),
            is_shared: false,
            last: Some(holder(2)),
            is_held: true,
            fenced: vec![Former {
                holder: holder(3),
                name: "d".to_owned(),
                binds_mount: true,
            }],
            since: 6,
            dropped_before: 7,
        };
        let value = "010264620001020168017001090101030168017001090164010607";
        golden::check(InodeId(5), &row, "750000000000000005", value);
    }
}
