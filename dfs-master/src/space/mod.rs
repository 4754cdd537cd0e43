//! Space grants, quotas, and the reserve on the master's own disk.

mod accounting;
mod capacity;
mod deferral;
mod file_bytes;
mod grants;
#[cfg(test)]
mod grants_tests;
pub(crate) mod quotas;
mod recount;
mod reserve;
mod review;
mod room;
mod shortage;
mod state;
mod subtrees;
mod walks;

pub use capacity::{LAST_BLOCK_BYTES, Tier, shown_space, total_and_free, usable, writable};
pub use recount::count_at_once;
pub(crate) use recount::{count, propagated};
pub(crate) use review::{is_full_alone, needs_seal, review_grants, watch_disk};
pub use room::{INODE_BYTES_MIN, Room};
pub use state::SpaceState;

pub use reserve::Reserve;
