//! The trash: unlisted snapshots from just before removals, so that an undo also returns young files (H11).

mod claims;
mod shares;

pub use claims::{before_removal, before_rename, row};
pub(super) use claims::{lacks_at, lacks_in, lacks_since, refund, retained, set_open};
