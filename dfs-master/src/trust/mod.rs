//! The authority, identities, tokens and capabilities, and the steps that secure a file system.

mod access;
pub(crate) mod capability;
mod changes;
mod folders;
pub(crate) mod group;
mod identities;
pub(crate) mod init;
mod keys;
mod notices;
mod owners;
mod refusals;
pub(crate) mod renewal;
mod secrets;
mod state;
mod stored;
mod tokens;

pub use access::Access;
pub use folders::{Folders, KeyError};
pub use init::{HEARTBEAT_MAX, resume};
pub use secrets::Secrets;
pub use state::TrustState;
