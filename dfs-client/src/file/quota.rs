//! Drops written bytes whose commit a quota has refused.
//!
//! Space grants normally fail the `write` itself. This path remains for bytes that were accepted
//! before a quota was lowered, and for pages of a mapping. The next fsync or close reports the
//! error. Bytes inside the file may replace others, and are still committed.

use super::state::{Batch, File, Stage, State};
use crate::{error::Error, write::Sent};
use dfs_proto::{error::FsError, extent::FileRange};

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

impl Batch {
    /// Drops the data beyond `size`.
    fn cut(&mut self, size: u64) {
        self.segments.retain_mut(|(at, bytes)| {
            let left = size.saturating_sub(*at);
            bytes.truncate(usize::try_from(left).unwrap_or(usize::MAX));
            !bytes.is_empty()
        });
        self.bytes = self.segments.iter().map(|(_, b)| b.len() as u64).sum();
        if let Stage::Sent(sent) = &mut self.stage {
            let kept = FileRange {
                start: 0,
                end: size,
            };
            sent.extents = sent.extents.iter().filter_map(|e| e.clip(kept)).collect();
        }
    }

    /// Marks the batch as replicated, and clips the extents of data that was dropped meanwhile.
    pub(super) fn note_arrived(&mut self, sent: Sent) {
        self.stage = Stage::Sent(sent);
        self.cut(self.end());
    }
}

impl State {
    /// Drops all data beyond the committed size. If no batch up to `upto` grows the file, drops
    /// those batches instead. Returns the bytes dropped.
    fn drop_growth(&mut self, upto: u64) -> u64 {
        let size = self.attr.size;
        let before = self.in_flight();
        let grows = self
            .batches
            .iter()
            .any(|b| b.number <= upto && b.end() > size);
        if !grows {
            self.batches.retain(|b| b.number > upto);
            return before - self.in_flight();
        }
        self.batches.iter_mut().for_each(|b| b.cut(size));
        self.batches.retain(|b| !b.segments.is_empty());
        before - self.in_flight() + self.dirty.cut(size)
    }
}

impl File {
    /// Handles a quota rejection of the batches up to `upto`. Each handle reports the error once.
    pub(super) fn met_quota(&self, error: &Error, upto: u64) {
        let mut state = self.state.lock();
        state.failed(error.clone());
        self.core.grants.recall();
        let bytes = state.drop_growth(upto);
        if state.dirty.is_empty() {
            state.charges.clear();
        }
        drop(state);
        tracing::debug!(inode = %self.inode, bytes, "written bytes dropped: {error}");
        self.core.give_back(bytes);
        // The kernel caches the larger size and the dropped data.
        self.core.cache_holder.forget_attributes(self.inode);
        self.core.cache_holder.forget_content(self.inode);
        self.progress.notify_waiters();
    }
}
