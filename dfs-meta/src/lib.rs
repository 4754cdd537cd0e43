//! The master's deterministic state machine: the tables, and the commands that change them.
//!
//! The crate has no runtime, network, clock or random source. Time, ids and placement arrive in each
//! command (N1), so equal logs build equal tables.

pub mod apply;
#[cfg(any(test, fuzzing))]
mod bench;
pub mod blocks;
pub mod cold;
pub mod command;
pub mod fsck;
#[cfg(any(test, fuzzing))]
pub mod hostile;
pub mod identity;
pub mod late;
pub mod locks;
pub mod machines;
pub mod namespace;
pub mod operate;
pub mod oracle;
pub mod policy;
pub mod quota;
pub mod reader;
pub mod replies;
pub mod snapshots;
pub mod tables;
#[cfg(test)]
mod tests;
pub mod usage;
pub mod volumes;
