//! The services that secure a file system, admit machines and administer identities.

mod calls;
mod external;
mod init;
mod join;
mod renewal;
mod revoke;
mod rights;
pub(super) mod settings;

pub use calls::{JoinService, TrustService};
pub use init::{HEARTBEAT_MAX, resume};
