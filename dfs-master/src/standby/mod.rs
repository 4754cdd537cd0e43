//! Standby copies of the log, backups, and the detection of a master that is outdated.

mod cover;
mod inquiry;
mod outdated;
mod outgoing;
mod selection;
mod state;
pub(crate) mod stream;

pub use inquiry::{Testimony, keyring_of, lineage_of};
pub(crate) use outdated::Proof;
pub use outdated::{inquire_at_start, inquire_of_silent};
pub use state::StandbyState;
