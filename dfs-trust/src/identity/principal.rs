//! The number and role of an identity, and their form as a DNS name in a certificate.

use serde::{Deserialize, Serialize};
use std::{fmt, num::ParseIntError, str::FromStr};

/// Identifies an admitted daemon, mount or person. Never reused (N6).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct IdentityId(pub u64);

impl IdentityId {
    /// Builds the id with number `counter` in `epoch`, in the layout of the master's other ids.
    pub const fn of(epoch: u64, counter: u64) -> Self {
        IdentityId(epoch << 40 | counter)
    }
}

impl fmt::Display for IdentityId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for IdentityId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.trim().parse().map(IdentityId)
    }
}

/// The kind of an identity, which decides the calls that it may make (T2).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Role {
    /// A metadata daemon.
    Master,
    /// A block storage daemon.
    Minion,
    /// A mount, or a program that uses the library.
    Client,
    /// An administrator's `dfs` command.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Role; 4] = [Role::Master, Role::Minion, Role::Client, Role::Admin];

    /// The role's name in commands, folders and certificates.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Master => "master",
            Role::Minion => "minion",
            Role::Client => "client",
            Role::Admin => "admin",
        }
    }

    /// The DNS name above all identities of this role.
    pub(crate) fn domain(self) -> String {
        format!("{self}.dfs.internal")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The text names no role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a role is master, minion, client or admin; got {0:?}")]
pub struct UnknownRole(pub String);

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(text: &str) -> Result<Self, UnknownRole> {
        let named = |role: &Role| role.as_str().eq_ignore_ascii_case(text.trim());
        let found = Role::ALL.into_iter().find(named);
        found.ok_or_else(|| UnknownRole(text.to_owned()))
    }
}

/// An identity as its certificate names it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Principal {
    /// The number.
    pub id: IdentityId,
    /// The role.
    pub role: Role,
}

impl Principal {
    /// The name in the certificate, such as `17.client.dfs.internal`.
    pub fn dns_name(&self) -> String {
        format!("{}.{}", self.id, self.role.domain())
    }

    /// Reverses [`Principal::dns_name`]. Only the case of letters may differ.
    pub fn from_dns_name(name: &str) -> Option<Self> {
        let mut labels = name.split('.');
        let principal = Principal {
            id: labels.next()?.parse().ok()?,
            role: labels.next()?.parse().ok()?,
        };
        let exact = principal.dns_name().eq_ignore_ascii_case(name);
        exact.then_some(principal)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.role, self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_principal_has_one_dns_name() {
        let parsed = Principal::from_dns_name("17.Client.dfs.internal").unwrap();
        assert_eq!((parsed.id, parsed.role), (IdentityId(17), Role::Client));
        assert_eq!(parsed.dns_name(), "17.client.dfs.internal");
        for wrong in [
            "017.client.dfs.internal",
            "17.admin.client.dfs.internal",
            "17.client.dfs.internal.example",
            "*.client.dfs.internal",
            "master.dfs.internal",
        ] {
            assert_eq!(Principal::from_dns_name(wrong), None, "{wrong}");
        }
    }
}
