//! Standby copies of the log: serves synced bytes to minions, and rebuilds a log from a copy.

mod rebuild;
mod stretch;

pub use rebuild::{Copied, place_segment, rebuild};
pub use stretch::Kinship;
pub(crate) use stretch::Stretch;
