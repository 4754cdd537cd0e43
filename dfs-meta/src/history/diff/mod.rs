//! Compares two instants of a tree for `dfs diff`, in bounded steps and as one user (H6).
//!
//! A walk of both trees decides about each path. It takes turns with a search of the index, whose
//! result then lets it skip all unchanged paths. The work thus follows the smaller of the tree and
//! the file system's changes.

mod guide;
mod walk;

pub use walk::{Comparison, Side};

/// The snapshot number of a [`Side`] in the present.
pub const PRESENT: u32 = super::tree::NOW;
