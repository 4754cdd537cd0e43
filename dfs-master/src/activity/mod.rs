//! The master's record of the activity that mounts and minions report.
//!
//! The record is soft state of bounded size. It serves only for display, so a false report can
//! influence no decision.

#[cfg(test)]
mod activity_tests;
mod history;
mod latest;
mod record;

pub use history::{STEP, Sample};
pub use latest::SENDERS_MAX;
pub use record::Activity;
