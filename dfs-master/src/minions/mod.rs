//! The minions: registration, liveness and the placement of new blocks.

mod admission;
pub(crate) mod limits;
mod placement;
mod roster;
mod state;

pub use admission::{Admission, Rejection};
pub use placement::{Candidate, Wish, choose, copies};
pub use roster::{LivenessTimeouts, Member, Roster};
pub use state::Minions;
