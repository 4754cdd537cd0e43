//! Identities, their rights, the audit log and the protection of a file system.
//!
//! The master stores [`Rights`], [`IdentityState`] and [`Actor`] in its tables. Their fields never
//! change, and new variants go at the end.

use crate::{
    id::{InodeId, MinionId},
    time::Timestamp,
};
use bytes::Bytes;
use dfs_trust::{IdentityId, Principal};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The limits of a client. The default has none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Rights {
    /// The directory outside of which the client reaches nothing.
    pub below: Option<InodeId>,
    /// Whether the client may change nothing.
    pub read_only: bool,
    /// Whether the client's root acts as uid 65534.
    pub squash: bool,
}

impl fmt::Display for Rights {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.read_only {
            "read-only"
        } else {
            "read-write"
        })?;
        if let Some(directory) = self.below {
            write!(f, " below inode {directory}")?;
        }
        f.write_str(if self.squash { ", root squashed" } else { "" })
    }
}

/// Whether the master accepts an identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum IdentityState {
    /// Accepted.
    Active,
    /// Restored from a backup that may predate its revocation; refused until confirmed (T6).
    Unconfirmed,
    /// Refused for good.
    Revoked,
}

/// An identity's status, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdentityStatus {
    /// The number and role.
    pub principal: Principal,
    /// The name that the machine gave when it joined.
    pub machine: String,
    /// The limits of a client.
    pub rights: Rights,
    /// The current path of `rights.below`; empty if there is none.
    pub path: Bytes,
    /// The minion number that the identity owns.
    pub minion: Option<MinionId>,
    /// Whether an external issuer certifies the identity.
    pub external: bool,
    /// Whether the master accepts the identity.
    pub state: IdentityState,
    /// The time of admission.
    pub joined: Timestamp,
    /// The number of open links to the master.
    pub links: u32,
}

/// The originator of an audited action.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Actor {
    /// A user at the master's socket.
    Uid(u32),
    /// The holder of a certificate.
    Identity(IdentityId),
    /// A peer without a certificate.
    Address(String),
    /// The master itself.
    Master,
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Actor::Uid(uid) => write!(f, "uid {uid}"),
            Actor::Identity(identity) => write!(f, "identity {identity}"),
            Actor::Address(address) => f.write_str(address),
            Actor::Master => f.write_str("master"),
        }
    }
}

/// One entry of the audit log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AuditEntry {
    /// Counts the entries, from 1.
    pub number: u64,
    /// The master's time.
    pub at: Timestamp,
    /// The originator.
    pub actor: Actor,
    /// The kind of action, such as `join` or `revoke`.
    pub action: String,
    /// The affected objects and their new values.
    pub detail: String,
}

/// How a file system is protected from the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Protection {
    /// The master has no TCP port.
    #[default]
    Local,
    /// The master serves plain TCP without checks.
    Open,
    /// Open, and acknowledged by the setting `insecure`.
    Insecure,
    /// Ports accept both TLS and plain TCP until the known machines have joined.
    Securing,
    /// Ports accept only TLS.
    Secured,
}

/// The protection of a file system, with the facts that its remedy needs.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Security {
    /// The protection.
    pub protection: Protection,
    /// The master's bound TCP addresses; they may be wildcards.
    pub listen: Vec<String>,
    /// The machines known at `dfs init` that have not joined yet.
    pub awaited: Vec<String>,
}

impl Security {
    /// The warning line of a file system that accepts plain TCP.
    pub fn notice(&self) -> Option<String> {
        let ports = self.listen.join(" or ");
        let risk = format!("anyone who reaches {ports} can read and delete everything");
        match self.protection {
            Protection::Local | Protection::Secured => None,
            Protection::Open => Some(format!("OPEN: {risk}; end it: sudo dfs init")),
            Protection::Insecure => Some(format!("warning: insecure = true: {risk}")),
            Protection::Securing => {
                let awaited = match self.awaited.is_empty() {
                    true => "the last plain links to end".to_owned(),
                    false => format!("{} to join", self.awaited.join(", ").escape_debug()),
                };
                Some(format!(
                    "OPEN: {risk}; waiting for {awaited}; end it now: sudo dfs init --close"
                ))
            }
        }
    }
}
