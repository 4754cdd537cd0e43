//! The authority, identities, tokens and capabilities, and the steps that secure a file system.

mod access;
pub(crate) mod capability;
mod changes;
mod identities;
pub(crate) mod init;
mod notices;
pub(crate) mod renewal;
mod secrets;
mod state;
mod stored;
mod tokens;

pub use access::Access;
pub use init::{HEARTBEAT_MAX, resume};
pub use secrets::{Folders, KeyError, Secrets};
pub use state::TrustState;
