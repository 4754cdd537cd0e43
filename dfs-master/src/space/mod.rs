//! Space grants, quotas, and the reserve on the master's own disk.

mod accounting;
mod capacity;
mod deferral;
mod grants;
#[cfg(test)]
mod grants_tests;
pub(crate) mod quotas;
mod reserve;
mod shortage;
mod state;
mod subtrees;
mod walks;

pub(crate) use accounting::{is_full_alone, needs_seal, review_grants, watch_disk};
pub use capacity::{LAST_BLOCK_BYTES, Tier, shown_space, total_and_free, usable, writable};
pub use quotas::count_at_once;
pub(crate) use quotas::{count, propagated};
pub use reserve::{INODE_BYTES_MIN, Reserve, Room};
pub use state::SpaceState;
