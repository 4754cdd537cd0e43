//! The index of changes: *endings* lead from snapshots to changed rows, and *links* from inodes to names.
//!
//! The transaction maintains both (H10). Tables of earlier releases get them in logged steps, and
//! readers scan until the index is complete.

mod audit;
mod change;
mod query;

pub use audit::audit;
pub use change::rebuild;
pub(super) use change::{fill, note_forgotten};
pub(super) use query::{Endings, Probe, any_name_of, find_link, link_name};
pub use query::{complete, is_complete, name_of, some_names_of};
pub(crate) use query::{names_of, scan_names};
