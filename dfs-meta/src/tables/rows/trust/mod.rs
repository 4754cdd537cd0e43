//! Rows of a secured file system: identities (`V identity`), the audit log (`A number`) and the
//! fact that it is secured (`C s`). None of them holds a secret (T9).

use crate::tables::{
    key::{Counter, Key},
    row::row,
};
use dfs_proto::{
    service::{Actor, IdentityState, Rights},
    time::Timestamp,
};
use dfs_trust::{IdentityId, KeyHash, Role};
use serde::{Deserialize, Serialize};

/// An identity. The row outlives a revocation.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdentityRow {
    /// The role.
    pub role: Role,
    /// The machine's name, for display.
    pub machine: String,
    /// The hash of the public key; `None` with an external issuer.
    pub key: Option<KeyHash>,
    /// The limits of a client.
    pub rights: Rights,
    /// Whether the master accepts the identity.
    pub state: IdentityState,
    /// The time of admission.
    pub joined: Timestamp,
}

row!(IdentityRow, "identity", id: IdentityId => Key::Identity(id));

/// An entry of the audit log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditRow {
    /// The master's time.
    pub at: Timestamp,
    /// The originator.
    pub actor: Actor,
    /// The kind of action.
    pub action: String,
    /// The affected objects and their new values.
    pub detail: String,
}

row!(AuditRow, "audit log", number: u64 => Key::Audit(number));

/// Marks the file system as secured. The row is never deleted (T1).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SecurityRow {
    /// Whether plain TCP has ended.
    pub closed: bool,
    /// The machines that have yet to join before plain TCP ends.
    pub awaited: Vec<String>,
    /// The addresses to bind if the settings name no TCP port.
    pub listen: Vec<String>,
    /// The hash of each CA key, oldest first, with a number below all identities admitted under it.
    pub authorities: Vec<(KeyHash, IdentityId)>,
}

row!(SecurityRow, "security", (): () => Key::Counter(Counter::Security));

/// The steps of a renewal of the authority that all masters of a group must know (M13).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct RenewalRow {
    /// A CA that a revoked master holds, until it has ended.
    pub distrusted: Option<KeyHash>,
    /// The latest CA whose predecessor has ended.
    pub alone: Option<KeyHash>,
}

super::counter::counter!(RenewalRow, Renewal, "renewal");

/// The clients whose rights predate format level 11. Their root squash protects only root's files.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LenientRow(pub Vec<IdentityId>);

super::counter::counter!(LenientRow, Lenient, "lenient clients");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tables::rows::golden;
    use dfs_proto::id::InodeId;

    #[test]
    fn golden_bytes() {
        let row = IdentityRow {
            role: Role::Client,
            machine: "m".to_owned(),
            key: Some(KeyHash([7; 32])),
            rights: Rights {
                below: Some(InodeId(9)),
                read_only: true,
                squash: false,
            },
            state: IdentityState::Revoked,
            joined: Timestamp::EPOCH,
        };
        let value = format!("0102016d01{}01090100020000", "07".repeat(32));
        golden::check(IdentityId(5), &row, "560000000000000005", &value);
        let row = AuditRow {
            at: Timestamp::EPOCH,
            actor: Actor::Identity(IdentityId(5)),
            action: "a".to_owned(),
            detail: "d".to_owned(),
        };
        golden::check(3, &row, "410000000000000003", "010000010501610164");
        let row = SecurityRow {
            closed: false,
            awaited: vec!["m".to_owned()],
            listen: Vec::new(),
            authorities: vec![(KeyHash([7; 32]), IdentityId(5))],
        };
        golden::check(
            (),
            &row,
            "4373",
            &format!("010001016d0001{}05", "07".repeat(32)),
        );
    }
}
