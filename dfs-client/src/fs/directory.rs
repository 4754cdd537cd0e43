//! fsync of directories.

use super::Dfs;
use crate::{error::Error, outbox::Observer};
use dfs_proto::id::InodeId;
use parking_lot::Mutex;

/// A handle of an open directory, for [`Dfs::sync_directory`].
#[derive(Debug)]
pub struct DirectoryHandle {
    inode: InodeId,
    losses: Mutex<Observer>,
}

impl Dfs {
    /// Opens a directory. Makes no request.
    pub fn open_directory(&self, inode: InodeId) -> DirectoryHandle {
        let losses = Mutex::new(Observer::opened_at(self.now()));
        DirectoryHandle { inode, losses }
    }

    /// fsync(2) of a directory: puts all acknowledged namespace changes into the synced log. Each
    /// handle fails once if a change of this directory was lost.
    pub async fn sync_directory(&self, directory: &DirectoryHandle) -> Result<(), Error> {
        let inode = directory.inode;
        // Without the lease, the directory may have another client's unsynced change.
        if self.try_getattr(inode).is_none() || !self.core.master.is_all_synced() {
            self.core.master.sync_names(&[inode]).await?;
        }
        self.check_directory(directory).await
    }

    /// Waits until the master has applied the deferred changes of these directories, and if it `syncs`, until they are
    /// durable. [`Dfs::check_directory`] then reports those that it has set aside.
    pub(crate) async fn deliver(&self, directories: &[InodeId], syncs: bool) -> Result<(), Error> {
        let master = &self.core.master;
        if syncs && !master.is_all_synced() {
            return master.sync_names(directories).await;
        }
        master.drain_current().await?;
        master.follow_backlog(directories).await
    }

    /// Fails once if a change of this directory was lost.
    pub(crate) async fn check_directory(&self, directory: &DirectoryHandle) -> Result<(), Error> {
        self.core
            .report_losses(directory.inode, &directory.losses)
            .await
    }

    /// Like [`Dfs::sync_directory`], for all directories. Fails once if the end of a session may
    /// have lost any change.
    pub async fn sync_names(&self) -> Result<(), Error> {
        let master = &self.core.master;
        master.sync_names(&[]).await?;
        master.await_backlog().await?;
        master.lost.report_any()
    }
}
