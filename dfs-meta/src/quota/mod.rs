//! Directory quotas: limits on the bytes and inodes of a subtree.
//!
//! Each inode stores the quota that it is charged to (`InodeRow::quota`): its parent's, unless it
//! is a directory with its own. A quota's usage includes that of nested quotas. A change thus
//! updates one row per enclosing quota, whatever the size of the subtree. Sums in every directory,
//! as in CephFS, would cost a row for each level, and scans would make the limits neither hard nor exact.
//!
//! **The invariant.** An entry is charged to its directory's quota, or the directory has an
//! [`UncountedRow`]. Entries after that row's cursor still await propagation. Namespace operations
//! maintain the invariant.
//!
//! Setting or removing a quota creates such a row, and [`step`] propagates it a bounded number of
//! entries at a time. Once no such row remains, every directory is charged correctly. An inode that
//! already had links on both sides of a new boundary is charged to one side.
//!
//! If several groups of masters ever share the namespace, a quota must belong to one, or be lent out in parts.
//!
//! [`step`]: crate::policy::inherit::step
//! [`UncountedRow`]: crate::tables::rows::UncountedRow

pub mod account;
pub mod border;
pub mod count;
pub mod defaults;
pub mod oracle;
pub mod query;
pub mod set;

pub use account::{dropped, made, resized};
