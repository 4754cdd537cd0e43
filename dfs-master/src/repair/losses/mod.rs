//! Finds out which bytes of a block are lost, names their files, and saves the other bytes.
//!
//! The tables count copies of whole blocks. That misleads in two ways. A damaged last copy still has most
//! of its files. And after a restore of the masters, a replica that counts may have holes or be missing.
//!
//! The leader therefore *examines* a doubtful block: it asks the minions for each referenced range.
//! It then *salvages* the readable ranges by a compaction, so that only the lost files stay in the block.

mod examine;
mod files;
mod salvage;

pub(crate) use examine::set_awaited;
pub(crate) use files::lost_files;
pub(crate) use salvage::review;
