//! Marks the directories that the kernel has locked for a change, so that no recall waits for them.

use super::{Invalidator, Shared};
use dfs_proto::id::InodeId;
use std::sync::Arc;

/// Marks directories as locked by the kernel for an operation of this mount.
#[derive(Debug)]
pub(crate) struct Holds {
    shared: Arc<Shared>,
    directories: Vec<InodeId>,
}

impl Invalidator {
    /// Marks these directories as locked by a local operation, until the guard is dropped.
    pub(crate) fn holds(&self, directories: Vec<InodeId>) -> Holds {
        let mut held = self.shared.held.lock();
        for directory in &directories {
            *held.entry(*directory).or_default() += 1;
        }
        drop(held);
        Holds {
            shared: self.shared.clone(),
            directories,
        }
    }
}

impl Drop for Holds {
    fn drop(&mut self) {
        let mut held = self.shared.held.lock();
        for directory in &self.directories {
            if let Some(count) = held.get_mut(directory) {
                *count -= 1;
                if *count == 0 {
                    held.remove(directory);
                }
            }
        }
    }
}
