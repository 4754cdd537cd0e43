//! Replication policies: the number of replicas for all data below a directory.
//!
//! Each inode stores its effective policy (`InodeRow::policy`): its parent's, unless it is a
//! directory with its own. Each block stores the combined requirement of its files ([`Wants`]), so
//! re-replication reads only block rows.
//!
//! **The invariant.**
//! - A subdirectory inherits its parent's policy, or the parent has an [`UncountedRow`]. Entries
//!   after that row's cursor still await propagation.
//! - A block satisfies the requirement of each of its files, or that file has such a row. Blocks
//!   after the cursor still await propagation.
//!
//! Namespace operations and commits maintain the invariant. [`inherit::step`] propagates policies and
//! quotas together, a bounded number of rows at a time. A block may require more than its files do.
//! Blocks with an [`AmpleRow`] are lowered once propagation is complete.
//!
//! A file with links under different policies follows the latest event: its newest name (created,
//! linked or moved), or the most recently changed policy.
//!
//! [`Wants`]: crate::tables::rows::Wants
//! [`UncountedRow`]: crate::tables::rows::UncountedRow
//! [`AmpleRow`]: crate::tables::rows::AmpleRow

pub mod blocks;
pub mod exclude;
pub mod inherit;
pub mod rules;
pub mod set;
