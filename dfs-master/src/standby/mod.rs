//! Standby copies of the log, backups, and the detection of a master that is outdated.

mod outdated;
mod selection;
mod state;
pub(crate) mod stream;

pub(crate) use outdated::Proof;
pub use outdated::{Testimony, inquire_at_start, inquire_of_silent, keyring_of, lineage_of};
pub use state::StandbyState;
