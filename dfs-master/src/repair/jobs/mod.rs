//! The job table: all work that the master has assigned to minions.
//!
//! `table` stores each job's kind, state, failed attempts and next retry. `replicate` and `compact` hold the
//! rules of their kinds. Jobs reach minions through `orders`, and every result returns through `finish`.
//!
//! This is soft state. A new leader rebuilds it from the tables and the minions' reports.

mod compact;
mod finish;
mod orders;
mod replicate;
mod table;

pub(super) use finish::FollowUp;
pub(crate) use table::{Compaction, Jobs, Replicated, Stage};
