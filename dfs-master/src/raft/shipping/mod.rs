//! Standby copies of the log: serves synced bytes to minions, and rebuilds a log from a copy.

mod calls;
mod ranges;
mod rebuild;

pub use ranges::Kinship;
pub use rebuild::{Copied, place_segment, rebuild, seize};
