//! Takes, pins, expires and evicts snapshots, runs undo, clone and forget, and schedules off-site backups.

mod claims;
mod clone;
pub(crate) mod diff;
mod eviction;
mod job;
pub(crate) mod offsite;
mod pace;
pub(crate) mod pins;
mod polled;
pub(crate) mod requests;
mod retained;
mod rows;
mod schedule;
mod shedding;
mod state;
mod surveyor;
pub(crate) mod undo;
pub(crate) mod usage;

pub(crate) use eviction::Evictor;
pub(crate) use schedule::Schedule;
pub use state::SnapshotState;
pub use undo::resume_undo;
