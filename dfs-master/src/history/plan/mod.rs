//! Plans an undo: the names to restore, each directory before its entries.
//!
//! A plan reads only snapshots, so a new leader makes the same one and resumes it (H5).

mod names;
mod search;

pub use names::{Plan, plan};
pub use search::Unplanned;
