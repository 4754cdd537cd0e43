//! Shows snapshots: `.snapshot` in each directory, or one snapshot as the whole mount (H8).
//!
//! The kernel knows only the old modes, so it caches no name here, and the master checks each user.

mod files;
mod inodes;
mod names;
mod pins;
mod state;

pub(crate) use state::{Snapshots, View};
