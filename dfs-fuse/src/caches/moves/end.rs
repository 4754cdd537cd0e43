//! Lowers the kernel's size of a file that another mount has truncated.
//!
//! No notification does that, and the kernel may discard the size that a short read implies. A visitor
//! therefore calls stat(2) until the kernel shows the new size, while the read waits.

use dfs_proto::id::InodeId;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, Statx, StatxFlags, open, statx};
use serde::{Deserialize, Serialize};
use std::{
    fs,
    os::fd::OwnedFd,
    path::PathBuf,
    sync::mpsc::{RecvTimeoutError, sync_channel},
    thread,
    time::Duration,
};

/// With these flags, the kernel sends no request to a mount.
const CACHED: AtFlags = AtFlags::STATX_DONT_SYNC.union(AtFlags::NO_AUTOMOUNT);

/// The calls of one visitor. The kernel discards a reply that an invalidation or a write has overtaken.
const STATS_MAX: usize = 16;

const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// The offset at which a thread's read of a file has ended early.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct End {
    pub(crate) inode: InodeId,
    pub(crate) thread: u32,
    pub(crate) offset: u64,
}

impl End {
    fn is_of(self, found: &Statx, device: &str) -> bool {
        found.stx_ino == self.inode.0
            && format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) == device
    }

    /// Finds the thread's descriptor of the file in /proc, and the kernel's size.
    pub(super) fn find(self, device: &str) -> Option<(PathBuf, u64)> {
        let all = fs::read_dir(format!("/proc/{}/fd", self.thread)).ok()?;
        all.flatten().find_map(|link| {
            let found = statx(CWD, link.path(), CACHED, StatxFlags::SIZE).ok()?;
            self.is_of(&found, device)
                .then(|| (link.path(), found.stx_size))
        })
    }

    /// Opens the file through that descriptor, which the program may reuse meanwhile.
    pub(super) fn open(self, device: &str) -> Option<OwnedFd> {
        let file = open(self.find(device)?.0, OFlags::PATH, Mode::empty()).ok()?;
        let found = statx(&file, "", CACHED | AtFlags::EMPTY_PATH, StatxFlags::INO).ok()?;
        self.is_of(&found, device).then_some(file)
    }

    /// Refreshes the kernel's size, and reports whether it is within the offset. A second thread reports,
    /// because a stat that changes the size then waits for the read's page.
    pub(super) fn refresh(self, file: &OwnedFd, report: impl FnOnce(bool) + Send) {
        let size = move |flags| {
            statx(file, "", flags | AtFlags::EMPTY_PATH, StatxFlags::SIZE)
                .map_or(u64::MAX, |found| found.stx_size)
        };
        let old = size(CACHED);
        let is_stale = move || old > self.offset && size(CACHED) == old;
        let (running, ended) = sync_channel::<()>(0);
        thread::scope(|scope| {
            scope.spawn(move || {
                while is_stale()
                    && ended.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout)
                {
                }
                report(size(CACHED) <= self.offset);
            });
            for _ in (0..STATS_MAX).take_while(|_| is_stale()) {
                size(AtFlags::STATX_FORCE_SYNC);
            }
            drop(running);
        });
    }
}
