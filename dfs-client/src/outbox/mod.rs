//! The changes that the client has acknowledged and the master has not applied or synced yet.
//!
//! Each one is an `entry`, in memory, in the journal and in the `store`. It waits in its session's
//! `window` while write leases cover it, and otherwise in the client's `backlog`. `lost` reports the
//! changes that did not reach their place. This module makes no request; `tasks/send` is its sender.

mod backlog;
mod entry;
mod leases;
pub(crate) mod legacy;
mod lost;
mod queue;
mod stalled;
mod store;
mod window;

pub(crate) use backlog::{Backlog, Stall, Unlocked};
pub(crate) use entry::{Base, Entry, Places, Unsent, modified_by};
pub(crate) use leases::{ACQUIRED_IDLE_MAX, Terms};
pub(crate) use lost::{Losses, Observer};
pub(crate) use stalled::{Edit, Edits, removal_kind};
pub(crate) use store::Store;
pub use store::{SavedChanges, saved_changes};
pub(crate) use window::{Span, Window, WindowState};
