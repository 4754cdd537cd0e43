//! Applies the backlog: acknowledged changes that their own session could not deliver (W6).
//!
//! The replay is a second client with a session of its own. To the first client it is like any other
//! mount, so ordinary recalls keep the caches right. It needs no special calls of the master.
//!
//! `task` runs the steps in order, `apply` decides each one, `rescue` stores those that meet newer
//! work, and `saved` retains the backlog on this machine.

mod applied;
mod apply;
mod rescue;
pub(crate) mod saved;
mod task;

pub(crate) use task::run;
