//! Keys, certificates, tokens and capabilities: all cryptography of dfs, without any network code.
//!
//! A master holds the [`Authority`]. A [`Token`] admits a machine, which then holds [`Credentials`]
//! for mutual TLS. A minion serves a block only for a [`Capability`].
//!
//! Certificates prove a name and never expire. The master's table of identities decides on access.
//! Short-lived certificates would lock out a machine that was off or has a wrong clock, and a stolen laptop
//! needs a revocation anyway. The price is that a minion without a master stops serving, and a restored master
//! distrusts its table. Callers on a daemon's Unix socket need no key, because they can read its disk.

mod authority;
mod capability;
mod files;
#[cfg(any(test, fuzzing))]
pub mod hostile;
#[cfg(test)]
mod hostile_tests;
mod identity;
mod secret;
mod tls;
mod token;

pub use authority::{
    ca::{Authority, Issuer},
    derive::Receipt,
};
pub use capability::{BlockKey, BlockKeys, Capability, Refusal, Right, Terms};
pub use files::{DRAFT_PREFIX, FileError, FileProblem, Invalid, replace_file, write_private};
pub use identity::{
    certificate::{
        Certificate, Certificates, Generation, IdentityId, Peer, Principal, Role, UnknownRole,
    },
    credentials::{Credentials, Holding},
    key::{KeyHash, KeyRequest, PrivateKey, PublicKey},
};
pub use rustls;
pub use secret::{JoinSecret, Secret};
pub use tls::{Expected, OtherFilesystem, WallClock, anonymous_config, explain};
pub use token::{BadToken, Token};
