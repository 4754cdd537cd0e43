//! Authorizes each call, confines limited clients, and admits and revokes machines.

mod calls;
mod confine;
mod confirmed;
mod consensus;
mod counted;
mod external;
mod guard;
mod join;
mod revoke;
mod rights;

pub use calls::{JoinService, TrustService};
pub(crate) use guard::{Guard, Guards};

pub(crate) use confirmed::{Confirmed, Proof, of_client};
pub(crate) use consensus::{ConsensusService, admit_master};
