//! Notifications to the kernel, and the timeouts of the entries that it may cache.
//!
//! A kernel without `FUSE_HAS_EXPIRE_ONLY` can only drop an entry. That detaches the mounts below
//! the entry, and makes getcwd(2) fail there. Such a kernel gets no timeout for any entry. It looks
//! up each name at each use, and so needs no entry invalidation.

use crate::top;
use dfs_proto::{id::InodeId, name::Name};
use fuser::{InitFlags, Notifier};
use std::{
    ffi::OsStr,
    fs::File,
    io::{self, Write},
    os::unix::ffi::OsStrExt,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The notification channel to the kernel.
#[derive(Debug)]
pub(super) struct Kernel {
    pub(super) notifier: Notifier,
    pub(super) device: File,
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

/// Whether the kernel may cache entries.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    expire: AtomicBool,
}

impl Entries {
    /// Records the capabilities that the kernel offers.
    pub(crate) fn negotiate(&self, offered: InitFlags) {
        let expire = offered.contains(InitFlags::FUSE_HAS_EXPIRE_ONLY);
        self.expire.store(expire, Ordering::Relaxed);
        if !expire {
            tracing::info!("this kernel cannot expire cached names, so path lookups are slower");
        }
    }

    /// The timeout of an entry whose lease lasts for `left`.
    pub(crate) fn timeout(&self, left: Duration) -> Duration {
        match self.expire.load(Ordering::Relaxed) {
            true => left,
            false => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kernel_that_cannot_expire_entries_caches_none() {
        let (entries, left) = (Entries::default(), Duration::from_secs(8));
        entries.negotiate(InitFlags::all() - InitFlags::FUSE_HAS_EXPIRE_ONLY);
        assert_eq!(entries.timeout(left), Duration::ZERO);
        entries.negotiate(InitFlags::FUSE_HAS_EXPIRE_ONLY);
        assert_eq!(entries.timeout(left), left);
    }
}
