//! Write-behind batches: changes that a client has acknowledged before the master applies them.

use crate::{change::Change, id::InodeId, time::Timestamp};
use serde::{Deserialize, Serialize};

/// The maximum number of changes in a batch.
pub const BATCH_CHANGES_MAX: usize = 256;

/// The number of inode ids in the reply to [`Change::LeaseIds`], at most.
pub const LEASED_IDS_MAX: u64 = 1024;

/// An acknowledged change. The session holds the write lease of every inode that it modifies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Deferred {
    /// The time of the change, by the client's estimate of the master's clock.
    pub time: Timestamp,
    /// For `Make`: the id of the new inode. The session uses its leased ids in ascending order.
    pub inode: Option<InodeId>,
    /// `Make`, `Link`, `Unlink`, `Rmdir`, `Remove`, `Rename`, `Commit`, or `SetAttr` without a size.
    pub change: Change,
}
