//! The cluster as the leader sees it: which minions there are, which live, which get a block.
//!
//! Nothing here reads a clock, a disk or the tables: moments are arguments.

mod admission;
mod capacity;
mod choose;
mod grants;
#[cfg(test)]
mod grants_tests;
mod standbys;
mod liveness;
mod room;
mod roster;

pub use admission::{Admission, Rejection};
pub use capacity::{LAST_BLOCK_BYTES, Tier, total_and_free, writable};
pub use choose::{Candidate, Wish, choose, copies};
pub use grants::{Claim, Demand, Grants, QuotaLeft};
pub use standbys::{StandbyCandidate, Standbys, wants_snapshot};
pub use liveness::Patience;
pub use roster::{Member, Roster};
