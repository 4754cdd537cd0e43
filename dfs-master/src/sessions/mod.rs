//! Sessions with their events, leases and locks, and the recalls that keep caches coherent.
//!
//! This is soft state, which a new leader starts afresh. Only held locks are rows of the tables.

mod acquisitions;
mod ahead;
mod claim_queues;
mod deadlock;
mod drain;
mod entry;
mod expiry;
mod footprint;
mod grace;
mod holders;
pub(crate) mod inquiry;
mod leases;
mod lock_queues;
pub(crate) mod locks;
mod recall;
mod redo;
mod remotes;
mod state;
mod table;
pub(crate) mod watchers;
mod write_leases;

pub(crate) use expiry::{Silences, Untracked, expire, sweep_leases};
pub(crate) use footprint::{Footprint, OnFullDisk, Target, footprint};
pub use leases::ReadLease;
pub(crate) use locks::Unlocking;
pub(crate) use redo::{Pause, stuck};
pub use state::Sessions;
