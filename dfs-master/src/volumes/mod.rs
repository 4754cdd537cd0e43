//! Volumes: gives each to one mount at a time, fences its former owners, and describes it.
//!
//! The applier refuses changes by itself (`volumes` in dfs-meta). The leader adds the decisions that need
//! a clock, and the checks of calls that are not logged.

mod admission;
mod ownership;
mod status;

pub(crate) use admission::{admit, admit_undo};
pub(crate) use ownership::serve;
pub(crate) use status::{describe, findings};
