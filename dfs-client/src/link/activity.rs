//! The origin of the activity reports that accompany a session's renewals.

use dfs_proto::activity::ActivityReport;

/// Measures the work of a program that uses the client, for `dfs top`.
pub trait ActivitySource: Send + Sync {
    /// Returns a report if one is due. Must not block, because a renewal waits for it.
    fn report(&self) -> Option<ActivityReport>;
}
