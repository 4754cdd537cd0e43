//! The reasons why a link could not be opened, each with its remedy.

use super::{
    handshake::{Refusal, ServiceKind, too_old},
    transport::{Address, tcp},
};
use crate::id::{FilesystemId, MinionId};
use dfs_trust::{IdentityId, OtherFilesystem, Principal};
use std::{io, sync::Arc, time::Duration};

/// The reason why a link could not be opened.
#[derive(Debug, Clone, thiserror::Error)]
pub enum DialError {
    /// The connection failed.
    #[error("cannot reach {address}: {why}")]
    Unreachable {
        /// The dialed address.
        address: Address,
        /// The I/O error's kind.
        kind: io::ErrorKind,
        /// The I/O error's text.
        why: String,
    },
    /// The connection or the handshake timed out.
    #[error("{address} did not answer within {} ms", .timeout.as_millis())]
    TimedOut {
        /// The dialed address.
        address: Address,
        /// The time allowed.
        timeout: Duration,
    },
    /// The peer's reply is not a valid dfs handshake.
    #[error(
        "the listener at {address} is not a dfs daemon, or the connection corrupts data: {why}"
    )]
    Foreign {
        /// The dialed address.
        address: Address,
        /// The cause.
        why: String,
    },
    /// The peer uses another protocol version.
    #[error(
        "{address} speaks version {theirs} of the protocol and this program version {ours}: \
         use builds of the same release"
    )]
    Version {
        /// The dialed address.
        address: Address,
        /// Our version.
        ours: u16,
        /// The peer's version.
        theirs: u16,
    },
    /// The peer belongs to another file system.
    #[error("{address} belongs to file system {theirs}, not to {ours}")]
    WrongFilesystem {
        /// The dialed address.
        address: Address,
        /// Our file system.
        ours: FilesystemId,
        /// The peer's file system.
        theirs: FilesystemId,
    },
    /// The peer does not offer the service.
    #[error("{address} has no {service} service: is it the address of another daemon?")]
    NoSuchService {
        /// The dialed address.
        address: Address,
        /// The requested service.
        service: ServiceKind,
    },
    /// The peer is a master that does not lead.
    #[error("the master at {address} does not lead")]
    NotLeader {
        /// The dialed address.
        address: Address,
        /// The masters of its group. The leader, if there is one, comes first.
        masters: Vec<Address>,
    },
    /// No master of the group has announced that it leads.
    #[error("none of the masters leads")]
    NoLeader,
    /// The peer is older than the previous release.
    #[error("{address} {}", too_old())]
    TooOld {
        /// The dialed address.
        address: Address,
    },
    /// The peer is not the expected minion.
    #[error("minion {expected} was expected at {address}, and {} is there",
        .found.map_or("none that has registered".to_owned(), |m| format!("minion {m}")))]
    WrongMinion {
        /// The dialed address.
        address: Address,
        /// The expected minion.
        expected: MinionId,
        /// The peer's minion id, if it has one.
        found: Option<MinionId>,
    },
    /// The peer demands an identity, and this program has none.
    #[error(
        "{address} admits only members of its file system, and this program has no identity{}: \
         run `sudo dfs invite` on the master's machine and `dfs join` here, or name an identity's \
         folder with --identity",
        .problem.as_ref().map(|problem| format!(" ({problem})")).unwrap_or_default()
    )]
    NoIdentity {
        /// The dialed address.
        address: Address,
        /// Why existing files of an identity are unusable.
        problem: Option<String>,
    },
    /// This program has an identity, and the peer has none.
    #[error(
        "{address} offers no TLS, and a program with an identity uses no plain service: run \
         `dfs init` or `dfs join` there, or use `--identity none` for an open file system"
    )]
    NotSecured {
        /// The dialed address.
        address: Address,
    },
    /// The peer's certificate claims another file system than our identity.
    #[error(
        "{address} belongs to file system {theirs}, and this program's identity to {ours}: check \
         the address, or name another identity with --identity"
    )]
    OtherCluster {
        /// The dialed address.
        address: Address,
        /// The file system of our identity.
        ours: FilesystemId,
        /// The peer's file system.
        theirs: FilesystemId,
    },
    /// The peer does not have the authority that a token names.
    #[error(
        "{address}{} does not have the token's authority, so the token was not sent: it is of \
         another cluster, or the connection is intercepted; get a new one with `dfs invite`",
        .theirs.map(|theirs| format!(" (file system {theirs})")).unwrap_or_default()
    )]
    WrongAuthority {
        /// The dialed address.
        address: Address,
        /// The file system that the peer claims.
        theirs: Option<FilesystemId>,
    },
    /// The peer is a member, but not the expected one.
    #[error("identity {expected} was expected at {address}, and the identity there is {found}")]
    WrongIdentity {
        /// The dialed address.
        address: Address,
        /// The expected identity.
        expected: IdentityId,
        /// The peer's identity.
        found: Principal,
    },
    /// One end rejected the other during the TLS handshake.
    #[error("TLS with {address} failed: {why}")]
    Tls {
        /// The dialed address.
        address: Address,
        /// The cause.
        why: String,
    },
    /// The peer rejects our identity, for example after its revocation.
    #[error("{address} refuses this program: {why}")]
    Denied {
        /// The dialed address.
        address: Address,
        /// The peer's reason.
        why: String,
    },
    /// The last attempts failed and the next one is not due yet.
    #[error("{last} (next attempt in {} ms)", .wait.as_millis())]
    BackingOff {
        /// The time until the next attempt.
        wait: Duration,
        /// The last attempt's error.
        last: Arc<DialError>,
    },
    /// The only address is a socket that is not on this machine.
    #[error("{address} is not on this machine, and no other address is known")]
    NoSocket {
        /// The socket's address.
        address: Address,
    },
    /// The attempt was cancelled because this program is shutting down.
    #[error("this program is going down")]
    Stopped,
    /// There was no address to dial.
    #[error("no address is known")]
    NoAddress,
}

impl DialError {
    /// Whether the peer runs, but the two ends do not accept each other, so that only an administrator can help.
    pub fn is_refusal(&self) -> bool {
        match self {
            DialError::BackingOff { last, .. } => last.is_refusal(),
            DialError::NoIdentity { .. }
            | DialError::NotSecured { .. }
            | DialError::OtherCluster { .. }
            | DialError::WrongAuthority { .. }
            | DialError::WrongIdentity { .. }
            | DialError::Tls { .. }
            | DialError::TooOld { .. }
            | DialError::Denied { .. } => true,
            _ => false,
        }
    }

    /// Whether the peer runs a release that this one cannot talk to. It may be serving others.
    pub fn is_other_release(&self) -> bool {
        matches!(self, DialError::TooOld { .. } | DialError::Version { .. })
    }

    /// Whether the peer has refused this program's identity as revoked.
    pub fn is_revoked(&self) -> bool {
        matches!(self, DialError::Denied { why, .. } if why.contains(super::REVOKED))
    }

    pub(super) fn of_io(address: &Address, error: &io::Error) -> DialError {
        let address = address.clone();
        let Some(cause) = tcp::tls_cause(error) else {
            let (kind, why) = (error.kind(), error.to_string());
            return DialError::Unreachable { address, kind, why };
        };
        match OtherFilesystem::behind(cause) {
            Some(other) => DialError::OtherCluster {
                address,
                ours: FilesystemId(other.ours),
                theirs: FilesystemId(other.theirs),
            },
            None => DialError::Tls {
                address,
                why: printable(&dfs_trust::explain(cause)),
            },
        }
    }

    pub(super) fn of_refusal(address: &Address, refusal: Refusal) -> DialError {
        let address = address.clone();
        match refusal {
            Refusal::Version => DialError::Foreign {
                address,
                why: "the peer rejected its own protocol version".to_owned(),
            },
            Refusal::Filesystem { listener, dialer } => DialError::WrongFilesystem {
                address,
                ours: dialer,
                theirs: listener,
            },
            Refusal::Service(service) => DialError::NoSuchService { address, service },
            Refusal::Malformed(why) => DialError::Foreign {
                address,
                why: printable(&why),
            },
            Refusal::NoIdentity => DialError::NoIdentity {
                address,
                problem: None,
            },
            Refusal::NotLeader(masters) => DialError::NotLeader {
                address,
                masters: masters.iter().flat_map(|text| text.parse()).collect(),
            },
            Refusal::Denied(why) => DialError::Denied {
                address,
                why: printable(&why),
            },
        }
    }
}

/// A peer's text without the characters that would control a terminal or split a log line.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
