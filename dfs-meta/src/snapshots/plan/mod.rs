//! Plans an undo: `aim` chooses the command and its snapshot, and `names` lists the names to restore.
//!
//! Both walk the live tables one name at a time, so their memory is bounded and they block no change.
//! A repeated plan recognizes the names that have returned by their birth times, which lets any leader continue an undo.

mod aim;
mod databases;
mod names;
mod notes;
mod walk;

pub use aim::aim;
pub use names::Plan;
