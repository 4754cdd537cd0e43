//! The provisioner: makes the directories of claims, and removes those of released volumes.

mod claims;
mod control;
mod directories;
mod released;
mod snapshots;
mod state;
mod terms;

pub(crate) use control::run;
