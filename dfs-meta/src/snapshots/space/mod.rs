//! The space of old contents: measures it, and evicts files from the snapshots when writes need it.
//!
//! Old contents are bytes on the minions that a snapshot references, and no present file. An eviction
//! takes a file out of every snapshot that has an old state of it (H2). Its names stay.
//! The files of a volume leave only together, and the oldest instants first (V8).
//! Old rows take space on the masters. A census measures them, and they leave by age.

mod census;
mod change;
mod choose;
mod garbage;
mod instants;
mod names;
mod outline;
mod shed;
mod survey;

pub use census::{Cause, Census, Cut};
pub use change::{SpaceChange, apply, has_versions};
pub use choose::{Floor, Need, USEFUL_BYTES_MIN, evictable, for_quota, for_space};
pub use garbage::{Garbage, pending_garbage};
pub use instants::Instants;
pub use names::{by_cause, by_directory, path_of};
pub use outline::{Basis, Outline};
pub use shed::Shed;
pub use survey::{Held, Origin, Survey, Tally, last_row};
