//! Requests that list a directory: opendir, readdir and readdirplus.

use crate::{
    metrics::Verb,
    record::Record,
    requests::{
        adapter::{
            ends::{self, Syncing},
            requester::{Need, Squash},
            shared::{Adapter, asked},
        },
        caller::thread_of,
        listing::{BareReply, Names, OpenDirectory, reading::Page},
    },
    top,
};
use dfs_client::Error;
use dfs_proto::{error::FsError, id::InodeId};
use fuser::{
    Errno, FileHandle, FopenFlags, INodeNo, OpenFlags, ReplyDirectoryPlus, ReplyOpen, Request,
};
use futures::future::OptionFuture;
use std::sync::atomic::Ordering;

/// The handle of a top that root may not list. Unmounts, syncs and nudges must still open it.
const UNLISTABLE: FileHandle = FileHandle(u64::MAX >> 1);

/// The entries from which a listing's attributes cost more than a few lookups.
const LONG_ENTRIES_MIN: u64 = 128;

impl Adapter {
    /// Opens a directory, and chooses whether the kernel caches its listing.
    pub(in crate::requests::adapter) fn open_directory(
        &self,
        inode: INodeNo,
        flags: OpenFlags,
        reply: ReplyOpen,
    ) {
        if self.past.has(inode) {
            return self.past.open_directory(inode, reply);
        }
        let counted = self.counted.directory(flags.0);
        let (squash, sync) = (self.squash(), ends::before_open(&self.dfs, flags));
        if squash.applies() || sync.is_some() {
            return self.open_uncached((squash, sync), inode, counted, reply);
        }
        let inode = top::inode(inode);
        let flags = match self.reader.opens(inode) {
            Names::Asked => FopenFlags::empty(),
            Names::Kept => FopenFlags::FOPEN_CACHE_DIR,
            Names::Known => FopenFlags::FOPEN_CACHE_DIR | FopenFlags::FOPEN_KEEP_CACHE,
        };
        let handle = self.next_directory.fetch_add(1, Ordering::Relaxed);
        reply.opened(
            self.hold_directory(handle, inode, !flags.is_empty(), counted),
            flags,
        );
    }

    /// Opens a directory for a squashed root or after a sync, without the listing that the kernel has cached.
    fn open_uncached(
        &self,
        (squash, sync): (Squash, Option<Syncing>),
        inode: INodeNo,
        counted: bool,
        reply: ReplyOpen,
    ) {
        let (asked, all) = (asked(Verb::Readdir, inode), self.directories.clone());
        let handle = self.next_directory.fetch_add(1, Ordering::Relaxed);
        let directory = self.record_directory(handle, asked.inode, false, counted);
        let work = async move {
            OptionFuture::from(sync).await.transpose()?;
            match squash.check(asked.inode, Need::Read).await {
                Err(Error::Refused(FsError::Denied(_))) if inode == INodeNo::ROOT => Ok(None),
                checked => checked.map(|()| Some(directory)),
            }
        };
        self.answers.later(asked, reply, work, move |reply, open| {
            let handle = open.map_or(UNLISTABLE, |directory| all.insert(handle, directory));
            reply.opened(handle, FopenFlags::empty());
        });
    }

    /// Stores an open directory, also in the journal.
    pub(in crate::requests::adapter) fn hold_directory(
        &self,
        handle: u64,
        inode: InodeId,
        kept: bool,
        counted: bool,
    ) -> FileHandle {
        let directory = self.record_directory(handle, inode, kept, counted);
        self.directories.insert(handle, directory)
    }

    fn record_directory(
        &self,
        handle: u64,
        inode: InodeId,
        kept: bool,
        counted: bool,
    ) -> OpenDirectory {
        let mut directory = OpenDirectory::new(inode, kept, counted);
        directory.handle = Some(self.dfs.open_directory(inode));
        directory.record = self.dfs.journal().write(&Record::Directory {
            handle,
            inode,
            kept,
            counted,
        });
        directory
    }

    /// Replies with the entries from `offset`.
    pub(in crate::requests::adapter) fn list(
        &self,
        handle: FileHandle,
        offset: u64,
        page: impl Page,
    ) {
        if self.past.holds(handle) {
            return self.past.list(handle, offset, page);
        }
        match self.directories.get(handle) {
            Some(directory) => self.reader.read(&self.answers, directory, offset, page),
            None if handle == UNLISTABLE => page.refuse(Errno::EACCES),
            None => page.refuse(Errno::EBADF),
        }
    }

    /// Like [`Adapter::list`]. A long listing has attributes if the caller uses them, or may do so.
    pub(in crate::requests::adapter) fn list_with_attributes(
        &self,
        request: &Request,
        (inode, handle): (INodeNo, FileHandle),
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let (callers, now) = (&self.reader.callers, self.reader.clock.monotonic());
        let (caller, inode) = (thread_of(request), top::inode(inode));
        let is_long =
            || (self.dfs.last_known(inode)).is_some_and(|attr| attr.size >= LONG_ENTRIES_MIN);
        let is_bare = || match offset {
            0 => is_long() && callers.only_walks(caller, inode, now),
            _ => !callers.wants_attrs(caller, inode, now),
        };
        match &self.device {
            Some(device) if self.past.holds(handle) || is_bare() => {
                let bare = BareReply::new(device.clone(), request.request_id(), reply);
                self.list(handle, offset, bare);
            }
            _ => self.list(handle, offset, reply),
        }
    }
}
