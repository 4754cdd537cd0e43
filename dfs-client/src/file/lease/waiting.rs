//! Tracks an open file's pending writes, and whether the kernel may hold a page locked for each.
//!
//! The kernel locks a written page until the reply if the page was empty, and nothing can read it
//! meanwhile. A page that is read after the write arrived is therefore not held for it.

use crate::file::File;
use dfs_proto::extent::FileRange;
use std::{fmt, sync::Arc, time::Duration};

/// Maximum time that a write may be queued in the kernel.
const QUEUED_MAX: Duration = Duration::from_secs(5);

/// A guard for a pending write. Drop it when the write is acknowledged.
pub struct Waiting {
    file: Arc<File>,
    number: u64,
}

impl fmt::Debug for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiting")
            .field("inode", &self.file.inode)
            .field("number", &self.number)
            .finish()
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.file.state.lock().pages.end_write(self.number);
    }
}

impl Waiting {
    /// Whether the kernel may hold an empty page for this write.
    pub fn may_hold(&self) -> bool {
        self.file.state.lock().pages.may_hold(self.number)
    }
}

impl File {
    /// Registers a pending write of `range`.
    pub(crate) fn waits(self: &Arc<Self>, range: FileRange) -> Waiting {
        let number = self.state.lock().pages.begin_write(range);
        let file = self.clone();
        Waiting { file, number }
    }

    /// Returns the first part of `range` whose pages may be written back, and the offset of the rest.
    pub(crate) fn writable_part(&self, range: FileRange) -> (FileRange, u64) {
        let omitted = self.state.lock().pages.overwritten(range);
        let omitted = omitted.unwrap_or(FileRange::of(range.end, 0));
        (
            FileRange {
                end: omitted.start,
                ..range
            },
            omitted.end,
        )
    }

    /// Records that the kernel reads the pages of `range`.
    pub(crate) fn note_read(&self, range: FileRange) {
        self.state.lock().pages.note_read(range, self.core.now());
    }

    pub(crate) fn has_no_pages(&self) -> bool {
        self.state.lock().pages.are_absent()
    }

    /// Whether the kernel may have read pages that are replaced by a write that arrived `since`
    /// ago.
    pub(crate) fn is_paged(&self, since: Duration) -> bool {
        let read = self.state.lock().pages.read_at();
        read.is_some_and(|at| self.core.now() < at + QUEUED_MAX + since)
    }
}
