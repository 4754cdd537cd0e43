//! Takes, pins, expires and evicts snapshots, runs undo, clone and forget, and schedules off-site backups.

mod eviction;
mod job;
pub(crate) mod offsite;
pub(crate) mod pins;
pub(crate) mod requests;
mod retained;
mod rows;
mod schedule;
mod shedding;
mod state;
mod surveyor;
pub(crate) mod undo;

pub(crate) use eviction::Evictor;
pub(crate) use schedule::Schedule;
pub use state::SnapshotState;
pub use undo::resume_undo;
