//! Notifications to the kernel.

use crate::top;
use dfs_proto::{id::InodeId, name::Name};
use fuser::Notifier;
use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
};
use tokio::runtime::Handle;

/// The notification channel to the kernel.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) notifier: Notifier,
    pub(super) device: File,
    /// Runs the notifications that request threads begin.
    pub(super) runtime: Handle,
}

impl Kernel {
    /// Raises a file's size, with a FUSE_NOTIFY_STORE of its last byte. Blocks on that byte's page.
    ///
    /// The byte is unreadable, so the store fails after the size and changes no page. A true byte would
    /// need a read from a minion, and could replace a newer one.
    pub(super) fn raise_size(&self, inode: InodeId, size: u64) {
        // `fuse_out_header` with the length and the code, then `fuse_notify_store_out`.
        let mut message = [41_u32, 4].map(u32::to_ne_bytes).concat();
        message.extend([0, inode.0, size - 1].map(u64::to_ne_bytes).concat());
        message.extend([1_u32, 0].map(u32::to_ne_bytes).concat());
        let _ = dfs_host::disk::write_with_fault(&self.device, &message);
    }

    /// Whether the kernel has an inode. Invalidates its attributes; fuser would hide the ENOENT.
    pub(super) fn has(&self, inode: InodeId) -> bool {
        // `fuse_out_header`, then `fuse_notify_inval_inode_out` with a negative offset.
        let mut message = [40_u32, 2].map(u32::to_ne_bytes).concat();
        message.extend(
            [0, top::number(inode).0, u64::MAX, 0]
                .map(u64::to_ne_bytes)
                .concat(),
        );
        (&self.device).write_all(&message).is_ok()
    }

    /// Makes the kernel revalidate an entry before its next use. Blocks on the directory lock.
    pub(super) fn expire(&self, parent: InodeId, name: &Name) -> io::Result<()> {
        let name = OsStr::from_bytes(name.as_bytes());
        self.notifier.expire_entry(top::number(parent), name)
    }
}
