//! Reports changes that may be lost with their session, so that no program builds on them.

use crate::error::Error;
use dfs_proto::id::InodeId;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

/// Maximum remembered files. One window holds fewer.
const FILES_MAX: usize = 4096;

/// The unreported losses of a client.
#[derive(Debug, Default)]
pub(crate) struct LostChanges {
    is_unreported: AtomicBool,
    /// The master applied changes of names, but is not known to have synced them.
    has_unsynced_names: AtomicBool,
    /// The files that may lack the content that their close acknowledged, oldest first.
    files: Mutex<Vec<InodeId>>,
}

impl LostChanges {
    pub(super) fn record(&self, lost: Vec<InodeId>) {
        let mut files = self.files.lock();
        files.extend(lost);
        let excess = files.len().saturating_sub(FILES_MAX);
        files.drain(..excess);
        self.is_unreported.store(true, Ordering::Release);
    }

    /// Fails once after a loss of deferred changes.
    pub(crate) fn report(&self) -> Result<(), Error> {
        fail_once(&self.is_unreported)
    }

    pub(crate) fn record_names(&self) {
        self.has_unsynced_names.store(true, Ordering::Release);
    }

    /// Fails once after a session has ended with unsynced names.
    pub(crate) fn report_names(&self) -> Result<(), Error> {
        fail_once(&self.has_unsynced_names)
    }

    pub(crate) fn has_files(&self) -> bool {
        !self.files.lock().is_empty()
    }

    /// Fails once for a file that may have lost its content. It must not replace a good one.
    pub(crate) fn report_file(&self, inode: InodeId) -> Result<(), Error> {
        match self
            .files
            .lock()
            .extract_if(.., |lost| *lost == inode)
            .count()
        {
            0 => Ok(()),
            _ => Err(Error::HandleLost(inode)),
        }
    }
}

fn fail_once(is_due: &AtomicBool) -> Result<(), Error> {
    match is_due.swap(false, Ordering::AcqRel) {
        true => Err(Error::SessionLost),
        false => Ok(()),
    }
}
