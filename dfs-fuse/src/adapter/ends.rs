//! Requests that sync or release a handle, or forget an inode, of the present or the past.

use super::shared::{Adapter, asked, done};
use crate::metrics::Verb;
use crate::top;
use fuser::{Errno, FileHandle, INodeNo, ReplyEmpty};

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
