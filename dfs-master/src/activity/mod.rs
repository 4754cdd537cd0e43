//! The master's record of the activity that mounts and minions report.
//!
//! The record is soft state of bounded size. It serves only for display, so a false report can
//! influence no decision.

#[cfg(test)]
mod activity_tests;
mod latest;
pub(crate) mod overview;
mod record;

pub use record::Activity;
