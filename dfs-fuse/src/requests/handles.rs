//! Table of open files or directories, indexed by FUSE file handle.
//!
//! No number is used twice, because the kernel may repeat a release after a crash.

use fuser::FileHandle;
use parking_lot::RwLock;
use std::{collections::BTreeMap, sync::Arc};

/// Open objects of one type.
#[derive(Debug)]
pub(crate) struct Handles<T>(RwLock<BTreeMap<u64, Arc<T>>>);

impl<T> Handles<T> {
    /// Creates an empty table.
    pub(crate) fn new() -> Handles<T> {
        Handles(RwLock::default())
    }

    /// Stores an open object under an unused number.
    pub(crate) fn insert(&self, number: u64, open: T) -> FileHandle {
        self.0.write().insert(number, Arc::new(open));
        FileHandle(number)
    }

    /// Returns the object behind a handle.
    pub(crate) fn get(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.0.read().get(&handle.0).cloned()
    }

    /// Releases a handle.
    pub(crate) fn remove(&self, handle: FileHandle) -> Option<Arc<T>> {
        self.0.write().remove(&handle.0)
    }

    /// Calls `visit` on every open object.
    pub(crate) fn each(&self, visit: impl FnMut(&Arc<T>)) {
        self.0.read().values().for_each(visit);
    }
}
