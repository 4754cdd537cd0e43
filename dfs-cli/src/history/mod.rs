//! The commands about snapshots and undo, one in each file.

pub(crate) mod clone;
pub(crate) mod diff;
mod differences;
pub(crate) mod forget;
pub(crate) mod instant;
pub(crate) mod list;
mod outcome;
pub(crate) mod snapshot;
pub(crate) mod space;
mod target;
pub(crate) mod times;
pub(crate) mod undo;
