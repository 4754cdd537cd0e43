//! A session's write-behind window: the changes that the client has acknowledged and the master has
//! not applied yet, and the write leases that allow them.
//!
//! `queue` and `leases` are pure. `shared` puts them under one lock, so a recall either precedes a
//! deferred change or finds it in the queue.

mod leases;
mod lost;
mod queue;
mod shared;

pub(crate) use lost::LostChanges;
pub(crate) use queue::Entry;
pub(crate) use shared::{Window, WindowState};
