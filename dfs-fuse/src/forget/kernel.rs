//! Notifications to the kernel, with a fallback for older kernels.

use dfs_proto::{id::InodeId, name::Name};
use fuser::{INodeNo, Notifier};
use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt};

/// The notification channel to the kernel.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) notifier: Notifier,
}

impl Kernel {
    /// Makes the kernel revalidate an entry before its next use. Blocks on the directory lock.
    pub(super) fn expire(&self, parent: InodeId, name: &Name) -> io::Result<()> {
        let (parent, name) = (INodeNo(parent.0), OsStr::from_bytes(name.as_bytes()));
        match self.notifier.expire_entry(parent, name) {
            // Linux before 6.2 can only drop the entry, which also detaches mounts below it.
            Err(error) if error.raw_os_error() == Some(libc::ENOTSUP) => {
                self.notifier.inval_entry(parent, name)
            }
            expired => expired,
        }
    }
}
