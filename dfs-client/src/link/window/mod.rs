//! The changes that the client has acknowledged and the master has not applied or synced yet.
//!
//! A session's write-behind window has the `queue` and the `leases`, which are pure. `shared` puts
//! them under one lock, so a recall either precedes a deferred change or finds it in the queue.
//! Changes that their session cannot deliver move to the `backlog`. `lost` reports the remaining
//! losses to the files that they concern.

mod backlog;
mod leases;
mod lost;
mod queue;
mod shared;
mod steps;

pub(crate) use backlog::Backlog;
pub(crate) use leases::{ACQUIRED_IDLE_MAX, Terms};
pub(crate) use lost::{Losses, Observer};
pub(crate) use queue::Entry;
pub(crate) use shared::{Window, WindowState, modified_by};
pub(crate) use steps::{Action, Replayed, Seen, Step, Steps};
