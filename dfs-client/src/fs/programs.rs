//! Protects running programs from the writers of other clients (ETXTBSY).

use super::{Dfs, handle::OpenFile};
use crate::{error::Error, file::draft};
use dfs_proto::{attr::Attr, id::InodeId};
use std::sync::atomic::Ordering;

impl Dfs {
    /// Fails with [`Error::Running`] if another client executes the file. Only a file with content and
    /// an execute permission costs a request.
    pub async fn check_not_running(&self, inode: InodeId) -> Result<(), Error> {
        let is_program = |attr: Attr| attr.mode & 0o111 != 0 && attr.size > 0;
        // Another client's open would have recalled these leases.
        let is_private = || {
            let leases =
                draft::current(&self.core).map(|session| session.window.lock().leases.holds(inode));
            leases == Some(true) || self.table.get(inode).is_some_and(|file| file.may_write())
        };
        if !self.last_known(inode).is_some_and(is_program) || is_private() {
            return Ok(());
        }
        match Box::pin(self.core.master.is_running(inode)).await? {
            true => Err(Error::Running(inode)),
            false => Ok(()),
        }
    }
}

impl OpenFile {
    /// Marks the file as a running program until this handle's release.
    pub fn note_running(&self) {
        if !self.runs.swap(true, Ordering::Relaxed) {
            self.file.runners.fetch_add(1, Ordering::Relaxed);
        }
    }
}
