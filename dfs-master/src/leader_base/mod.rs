//! The state that all features of a leader share: the log, the tables, the ids and the clock.

mod ids;
pub(crate) mod paths;
mod proposer;
mod state;

pub use ids::LogPositions;
pub use proposer::{Proposal, Proposed, Proposer};
pub(crate) use state::derefs_to_leadership;
pub use state::{Host, Leadership, unexpected};
