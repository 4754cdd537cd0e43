//! Finds out which bytes of a block are lost, names their files, and saves the other bytes.
//!
//! The tables count copies of whole blocks. That misleads in two ways. A damaged last copy still has most
//! of its files. And after a restore of the masters, a replica that counts may have holes or be missing.
//!
//! The leader therefore *examines* a doubtful block: it asks the minions for each referenced range.
//! It then *salvages* the readable ranges by a compaction, so that only the lost files stay in the block.
//!
//! A block is doubtful in these cases:
//!
//! - It has no good copy, but a live minion has some of it.
//! - A replica reports more punches than the tables have, or lacks synced bytes before its seal.
//! - Its stripe was adopted from the minions' reports.
//! - A client or `dfs check` has missed some of its bytes.
//!
//! The results are not logged, because the block reports give each new leader the same evidence. A doubtful block is
//! not punched, as that would hide the evidence. After a recovery, the status is not healthy before all reports and
//! examinations have ended.

mod examine;
mod files;
mod salvage;

pub(crate) use examine::set_awaited;
pub(crate) use files::lost_files;
pub(crate) use salvage::review;
