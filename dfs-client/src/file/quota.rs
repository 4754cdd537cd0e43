//! Drops written bytes whose commit a quota has refused.
//!
//! Space grants normally fail the `write` itself. This path remains for bytes that were accepted
//! before a quota was lowered, and for pages of a mapping. The next fsync or close reports the
//! error. Bytes inside the file may replace others, and are still committed.

use super::state::File;
use crate::error::Error;
use dfs_proto::error::FsError;

/// Whether the master refused because of a quota.
pub(super) fn is_quota(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused(FsError::QuotaOfBytes { .. } | FsError::QuotaOfInodes { .. })
    )
}

/// Ignores a quota error of the flush before an independent change, which may free space. The next
/// fsync or close reports the error.
pub(crate) fn ignore_quota_error(done: Result<(), Error>) -> Result<(), Error> {
    match done {
        Err(error) if is_quota(&error) => Ok(()),
        done => done,
    }
}

impl File {
    /// Handles a quota rejection of the batches up to `upto`. Each handle reports the error once.
    pub(super) fn met_quota(&self, error: &Error, upto: u64) {
        let mut state = self.state.lock();
        self.record_dropped(&mut state.errors, error);
        self.core.grants.recall();
        let size = state.committed.attr.size;
        let bytes = state.buffer.drop_growth(size, upto);
        state.note_sent();
        drop(state);
        tracing::debug!(inode = %self.inode, bytes, "written bytes dropped: {error}");
        self.core.give_back(bytes);
        // The kernel caches the larger size and the dropped data.
        self.core.cache_holder.forget_attributes(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }
}
