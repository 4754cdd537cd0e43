//! A leader's in-memory state of trust: the authority, identities with their links, and tokens.

mod access;
mod folders;
mod identities;
mod refusals;
mod state;
mod tokens;

pub use access::Access;
pub use folders::{Folders, KeyError};
pub use state::{TrustSettings, TrustState};
pub use tokens::{TokenError, Tokens};
