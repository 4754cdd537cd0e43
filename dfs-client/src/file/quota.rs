//! Handles written bytes that a quota or a full disk refuses.
//!
//! Space grants normally fail the `write` itself, and a write that waits for its commit is dropped with
//! an error. Other bytes have been accepted: pages of a mapping, and writes from before a quota was
//! lowered or a disk was filled. They become late changes, which wait for the disks. No quota refuses
//! those, so pages beyond one are set aside.

use super::{starved, state::File};
use crate::error::Error;
use dfs_proto::error::FsError;

/// Whether the master refused because of a quota.
pub(super) fn is_quota(error: &Error) -> bool {
    matches!(
        error,
        Error::Refused(FsError::QuotaOfBytes { .. } | FsError::QuotaOfInodes { .. })
    )
}

/// Whether a quota or a full disk is the reason of a refusal.
pub(super) fn lacks_space(error: &Error) -> bool {
    is_quota(error) || matches!(error, Error::Refused(FsError::NoSpace(_)))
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
    /// Whether the buffer has bytes whose write has succeeded.
    pub(super) fn has_accepted(&self) -> bool {
        let state = self.state.lock();
        state.has_accepted && !state.buffer.is_empty()
    }

    /// Whether the buffer must outlast this refusal, through [`File::make_late`].
    pub(super) fn must_retain(&self, error: &Error) -> bool {
        lacks_space(error) && self.has_accepted()
    }

    /// Begins a round for the buffer. The handles report the refusal if its bytes are set aside. Cancel-safe.
    pub(super) async fn make_late(&self, refusal: Error) {
        self.state.lock().errors.refusal = Some(refusal);
        self.core.grants.recall();
        self.ages();
        if !self.is_late(&self.state.lock()) {
            starved::interrupt(&self.core, &self.session()).await;
        }
    }

    /// Whether the file is late for lack of space.
    pub(crate) fn is_refused(&self) -> bool {
        self.state.lock().errors.refusal.is_some()
    }

    /// Drops the batches up to `upto`, whose writes wait for a commit that a quota has refused.
    /// Bytes inside the file may replace others, and are still committed. Each handle reports the error once.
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
