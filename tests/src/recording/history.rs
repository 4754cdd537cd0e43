//! The ordered log of file operations that a recording captures.

use std::{
    path::PathBuf,
    sync::{Mutex, PoisonError},
};

/// A recorded operation. Files are identified by number, because names change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A folder was made.
    Folder(PathBuf),
    /// An empty file was created.
    Create {
        /// The file.
        file: u64,
        /// The path, relative to the root.
        path: PathBuf,
    },
    /// Bytes were written.
    Write {
        /// The file.
        file: u64,
        /// The offset in the file.
        offset: u64,
        /// The data.
        bytes: Vec<u8>,
    },
    /// A file was truncated or extended.
    SetLen {
        /// The file.
        file: u64,
        /// The new length.
        len: u64,
    },
    /// A file was synced. As with a journal, this also persists all earlier name changes.
    Sync {
        /// The file.
        file: u64,
    },
    /// A folder was synced.
    SyncFolder,
    /// A file was renamed, replacing any existing target.
    Rename {
        /// The old name.
        from: PathBuf,
        /// The new name.
        to: PathBuf,
    },
    /// A file was unlinked.
    Remove(PathBuf),
}

/// The events so far.
#[derive(Default, Debug)]
pub struct History(Mutex<Vec<Event>>);

impl History {
    /// Appends an event.
    pub(super) fn push(&self, event: Event) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .push(event);
    }

    /// Removes and returns all events.
    pub fn take(&self) -> Vec<Event> {
        std::mem::take(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
