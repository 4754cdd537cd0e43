//! The state that all features of a leader share: the log, the tables, the ids and the clock.

mod host;
mod ids;
mod level;
mod machines;
pub(crate) mod paths;
mod positions;
mod proposer;
mod state;

pub use host::Host;
pub use positions::LogPositions;
pub use proposer::{Proposal, Proposed, Proposer};
pub(crate) use state::derefs_to_leadership;
pub use state::{Leadership, unexpected};
