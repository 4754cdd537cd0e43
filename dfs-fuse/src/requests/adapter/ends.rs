//! Requests that sync a handle or the whole mount, release a handle, or forget an inode.
//!
//! Without FUSE_HAS_SYNCFS, the kernel sends syncfs(2) only to the type `fuseblk`. That type cannot appear as
//! `fuse.dfs`, and its umount(2) waits for a frozen mount. The kernel awaits no writeback of FUSE pages either.
//! `sync -f` opens its path first, so the mount syncs before it answers that open.

use super::shared::{Adapter, asked, done};
use crate::{metrics::Verb, requests::retries, top};
use dfs_client::{Dfs, Error};
use dfs_host::procfs;
use dfs_proto::timing::FAILOVER_AWAITED;
use fuser::{Errno, FileHandle, INodeNo, OpenFlags, ReplyEmpty, ReplyIoctl};
use futures::future::BoxFuture;
use std::path::Path;
use tokio::time::timeout;

impl Adapter {
    pub(super) fn forget_lookups(&self, inode: INodeNo, lookups: u64) {
        self.invalidator.places().forget(top::inode(inode), lookups);
        match self.past.has(inode) {
            true => self.past.forget(inode, lookups),
            false => self.replier.references.forget(top::inode(inode), lookups),
        }
    }

    pub(super) fn release_handle(&self, handle: FileHandle) {
        self.past.release(handle);
        // The file tracks the lock owners of this handle, including flock owners.
        if let Some(held) = self.files.remove(handle) {
            if held.writes && held.direct {
                self.invalidator.appenders().note_release(held.file.inode());
            }
            held.file.release();
        }
    }

    pub(super) fn sync_file(&self, inode: INodeNo, handle: FileHandle, reply: ReplyEmpty) {
        if self.past.holds(handle) {
            return reply.ok();
        }
        let asked = asked(Verb::Fsync, inode);
        let Some(held) = self.files.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        let work = async move { held.file.fsync().await };
        self.answers.later(asked, reply, work, done);
    }

    pub(super) fn sync_directory(&self, inode: INodeNo, handle: FileHandle, reply: ReplyEmpty) {
        if self.past.holds(handle) {
            return reply.ok();
        }
        let asked = asked(Verb::Fsyncdir, inode);
        let Some(directory) = self.directories.get(handle) else {
            return reply.error(Errno::EBADF);
        };
        let dfs = self.dfs.clone();
        let work = async move { directory.sync(&dfs).await };
        self.answers.later(asked, reply, work, done);
    }
}

pub(super) type Syncing = BoxFuture<'static, Result<(), Error>>;

impl Adapter {
    /// Handles the ioctl of `dfs sync`.
    pub(super) fn sync_mount(&self, inode: INodeNo, reply: ReplyIoctl) {
        let dfs = self.dfs.clone();
        let work = async move { dfs.sync_all().await };
        let done = |reply: ReplyIoctl, ()| reply.ioctl(0, &[]);
        self.answers
            .later(asked(Verb::Fsyncdir, inode), reply, work, done);
    }

    /// Handles syncfs.
    pub(super) fn sync_filesystem(&self, inode: INodeNo, reply: ReplyEmpty) {
        // A stopping mount only wants the kernel's pages, and flushes them by its own deadline.
        if Path::new(&format!("/proc/self/task/{}", retries::thread())).exists() {
            return reply.ok();
        }
        let dfs = self.dfs.clone();
        let work = async move {
            let synced = timeout(FAILOVER_AWAITED, dfs.sync_all_unheeded()).await;
            synced.map_err(|_| Error::TimedOut {
                waited_for: "a sync of the mount".to_owned(),
                after: FAILOVER_AWAITED,
            })?
        };
        self.answers
            .later(asked(Verb::Fsyncdir, inode), reply, work, done);
    }
}

/// The sync that the current open must await, if it belongs to `sync -f`.
pub(super) fn before_open(dfs: &Dfs, flags: OpenFlags) -> Option<Syncing> {
    let dfs = is_of_sync(flags).then(|| dfs.clone())?;
    // After a failure, GNU's `sync` opens a file once more.
    Some(Box::pin(async move { dfs.sync_all_unheeded().await }))
}

fn is_of_sync(flags: OpenFlags) -> bool {
    // Few other programs open with these flags, so most opens need no look into /proc.
    let telling = libc::O_NONBLOCK | libc::O_DIRECTORY | libc::O_NOFOLLOW;
    let read = |file| procfs::read(retries::thread(), file);
    flags.0 & telling == libc::O_NONBLOCK
        && matches!(read("comm").as_deref(), Some("sync\n" | "busybox\n"))
        && read("cmdline").is_none_or(|arguments| syncs_filesystem(&arguments))
}

/// Whether these are the arguments of sync(1) with `--file-system`, which may be abbreviated.
fn syncs_filesystem(arguments: &str) -> bool {
    let is_sync = |word: &str| word.rsplit('/').next() == Some("sync");
    let words = arguments.split('\0').skip_while(|word| !is_sync(word));
    words
        .take_while(|word| *word != "--")
        .any(|word| word.starts_with("-f") || word.starts_with("--f"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_sync_with_its_option_syncs_the_mount() {
        let syncs = |line: &str| super::syncs_filesystem(&line.replace(' ', "\0"));
        for line in [
            "sync -f .",
            "/bin/sync . --file-system",
            "busybox sync -f .",
        ] {
            assert!(syncs(line), "{line}");
        }
        for line in ["sync f", "sync -d f", "sync -- -f", "busybox tail -f log"] {
            assert!(!syncs(line), "{line}");
        }
    }
}
