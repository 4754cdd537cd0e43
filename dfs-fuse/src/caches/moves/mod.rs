//! Makes the kernel follow the directories that other mounts move.
//!
//! No notification moves an entry; only a lookup of the new name does. `follower` decides when one is due,
//! and `visitor` makes the lookup. A visitor also makes the kernel follow the `end` of a truncated file.

mod end;
mod follower;
mod visitor;

pub(crate) use end::End;
pub(crate) use follower::Follower;
pub(crate) use visitor::{Site, visit_all};
