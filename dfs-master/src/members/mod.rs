//! The group of masters: each master's knowledge of the others, and the leader's changes of the
//! membership.

mod alarms;
mod exchange;
mod links;
mod plan;
mod review;
mod shortages;
mod state;
mod status;
mod ticks;

pub use exchange::await_leader;
pub use links::stay_useful;
pub use review::{expel, hand_over, remove, review, successor};
pub use state::{Fate, Member, Watching};
pub use ticks::CHECKPOINT_INTERVAL;
