//! Opens and reads the files, links and directories of snapshots. Each open asks the master.
//!
//! An offset in a directory is the position of an entry, after `.` and `..`.

use super::state::{Cursor, Entry, Held, Snapshots, Visitor, asked, request, unfitting};
use crate::{
    metrics::Verb,
    requests::{answer::Refuse, attr, listing::reading::Page, read_ahead},
};
use dfs_client::{Error, Seek, SnapshotFile};
use dfs_proto::{
    service::{SnapshotAnswer, SnapshotQuery},
    view::{Content, View},
};
use fuser::{
    Errno, FileAttr, FileHandle, FileType, FopenFlags, Generation, INodeNo, OpenFlags, ReplyData,
    ReplyOpen,
};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt, sync::Arc, time::Duration};
use tokio::time::Instant;

impl Snapshots {
    async fn file<'a>(&self, held: &'a Held) -> Result<&'a SnapshotFile, Error> {
        let request = || {
            request(
                &held.visitor,
                held.inode.place.tree,
                held.inode.path(),
                SnapshotQuery::Open,
            )
        };
        held.file
            .get_or_try_init(|| self.dfs.open_past(request()))
            .await
    }

    /// An open file or directory.
    pub(super) fn opened<R: Refuse>(&self, handle: FileHandle, reply: R) -> Option<(Arc<Held>, R)> {
        match self.handles.get(handle) {
            Some(held) => Some((held, reply)),
            None => {
                reply.refuse(Errno::EBADF);
                None
            }
        }
    }

    pub(crate) fn open_file(self: &Arc<Self>, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        if flags.0 & (libc::O_ACCMODE | libc::O_TRUNC) != libc::O_RDONLY {
            return reply.error(Errno::EROFS);
        }
        let Some((inode, reply)) = self.known(inode, reply) else {
            return;
        };
        let (asked, held) = (
            asked(Verb::Open, &inode),
            self.held(inode, Visitor::current()),
        );
        let (past, replying) = (self.clone(), self.clone());
        let work = async move {
            past.pins.send(&past.dfs, false).await;
            past.file(&held).await?;
            Ok(held)
        };
        self.answers.later(asked, reply, work, move |reply, held| {
            reply.opened(replying.hold(held), FopenFlags::FOPEN_NOFLUSH);
        });
    }

    pub(crate) fn read_file(
        self: &Arc<Self>,
        (handle, fills_pages): (FileHandle, bool),
        offset: u64,
        size: u32,
        reply: ReplyData,
    ) {
        if let Some((held, reply)) = self.opened(handle, reply) {
            let (past, asked) = (self.clone(), asked(Verb::Read, &held.inode));
            let work = async move {
                let read = async { past.file(&held).await?.read(offset, size).await };
                match fills_pages {
                    true => read_ahead::unless_stalled(size, read).await,
                    false => read.await,
                }
            };
            self.answers
                .later(asked, reply, work, |reply, bytes| reply.data(&bytes));
        }
    }

    pub(crate) async fn seek(
        &self,
        handle: FileHandle,
        offset: u64,
        what: Seek,
    ) -> Result<Option<u64>, Error> {
        let held = self.handles.get(handle).ok_or_else(unfitting)?;
        self.file(&held).await?.seek(offset, what).await
    }

    /// The kernel caches a target for all users, so `forget` must follow.
    pub(crate) fn read_link(
        &self,
        inode: INodeNo,
        reply: ReplyData,
        forget: impl FnOnce() + Send + 'static,
    ) {
        let Some((inode, reply)) = self.known(inode, reply) else {
            return;
        };
        let request = request(
            &Visitor::current(),
            inode.place.tree,
            inode.path(),
            SnapshotQuery::View(0),
        );
        let dfs = self.dfs.clone();
        let work = async move {
            match dfs.past(&request).await? {
                SnapshotAnswer::View(View {
                    content: Content::Inline(target),
                    ..
                }) => Ok(target),
                _ => Err(unfitting()),
            }
        };
        self.answers.later(
            asked(Verb::Readlink, &inode),
            reply,
            work,
            |reply, target| {
                reply.data(&target);
                forget();
            },
        );
    }
}

const DOTS: [&str; 2] = [".", ".."];
/// The most entries of one reply.
const ENTRIES_MAX: usize = 1024;

impl Snapshots {
    async fn advance(&self, held: &Held, cursor: &mut Cursor) -> Result<(), Error> {
        let (tree, since) = (held.inode.place.tree, Instant::now());
        let (entries, next): (Vec<Entry>, _) = match tree.snapshot {
            None => {
                let all = self.trees(&held.visitor, tree.base).await?.into_iter();
                (
                    all.map(|(name, (tree, attr))| (name, tree, attr.inode, Some(attr)))
                        .collect(),
                    None,
                )
            }
            Some(_) => {
                let query = SnapshotQuery::List(cursor.next.clone());
                let request = request(&held.visitor, tree, held.inode.path(), query);
                let SnapshotAnswer::Page(all, next) = self.dfs.past(&request).await? else {
                    return Err(unfitting());
                };
                (
                    all.into_iter()
                        .map(|one| (one.name, tree, one.inode, one.attr))
                        .collect(),
                    next,
                )
            }
        };
        for (name, tree, _, attr) in &entries {
            if let Some(attr) = attr {
                self.remember(
                    (&held.visitor, &held.inode),
                    name,
                    since,
                    (*tree, attr.clone()),
                );
            }
        }
        let (first, is_last) = (cursor.first + cursor.entries.len(), next.is_none());
        *cursor = Cursor {
            first,
            entries,
            next,
            is_last,
        };
        Ok(())
    }

    async fn entries(&self, held: &Held, from: usize) -> Result<Vec<Entry>, Error> {
        let mut cursor = held.cursor.lock().await;
        if from < cursor.first {
            *cursor = Cursor::default();
        }
        while from >= cursor.first + cursor.entries.len() && !cursor.is_last {
            self.advance(held, &mut cursor).await?;
        }
        Ok(cursor
            .entries
            .iter()
            .skip(from - cursor.first)
            .take(ENTRIES_MAX)
            .cloned()
            .collect())
    }

    pub(crate) fn open_directory(self: &Arc<Self>, inode: INodeNo, reply: ReplyOpen) {
        let Some((inode, reply)) = self.known(inode, reply) else {
            return;
        };
        let (asked, held) = (
            asked(Verb::Readdir, &inode),
            self.held(inode, Visitor::current()),
        );
        let (past, replying) = (self.clone(), self.clone());
        let work = async move {
            past.pins.send(&past.dfs, false).await;
            past.entries(&held, 0).await?;
            Ok(held)
        };
        self.answers.later(asked, reply, work, move |reply, held| {
            reply.opened(replying.hold(held), FopenFlags::empty())
        });
    }

    pub(crate) fn list<P: Page>(self: &Arc<Self>, handle: FileHandle, offset: u64, page: P) {
        let Some((held, page)) = self.opened(handle, page) else {
            return;
        };
        let offset = usize::try_from(offset).unwrap_or(usize::MAX);
        let (past, replying, listed) = (self.clone(), self.clone(), held.clone());
        let work = async move {
            past.entries(&listed, offset.saturating_sub(DOTS.len()))
                .await
        };
        self.answers.later(
            asked(Verb::Readdir, &held.inode),
            page,
            work,
            move |mut page, entries| {
                replying.fill(&mut page, &held, offset, entries);
                page.finish();
            },
        );
    }

    fn fill<P: Page>(&self, page: &mut P, held: &Held, offset: usize, entries: Vec<Entry>) {
        let bare = |number, kind| FileAttr {
            ino: INodeNo(number),
            kind,
            ..attr::absent()
        };
        let (own, zero) = (&held.inode, Duration::ZERO);
        let dots = [own, own.parent.as_ref().unwrap_or(own)]
            .map(|inode| bare(inode.place.number, FileType::Directory));
        for (next, (name, attr)) in (1..).zip(DOTS.iter().zip(&dots)).skip(offset) {
            if !page.try_add(next, name.as_ref(), attr, (zero, Generation(0))) {
                return;
            }
        }
        for (next, (name, tree, inode, attr)) in (offset.max(DOTS.len()) as u64 + 1..).zip(entries)
        {
            let (number, text) = (self.number(tree, inode), OsStr::from_bytes(name.as_bytes()));
            let kind = attr
                .as_ref()
                .map_or(FileType::RegularFile, |attr| attr::kind(attr.kind));
            let counted = attr
                .filter(|_| P::ATTRS)
                .and_then(|attr| self.count((tree, attr), Some((own, &name))));
            let (shown, ttl) = counted
                .as_ref()
                .map_or((bare(number, kind), zero), |(attr, ttl)| {
                    (attr::to_kernel(attr), *ttl)
                });
            if !page.try_add(next, text, &shown, (ttl, Generation(0))) {
                return self.inodes.forget(number, counted.is_some().into());
            }
        }
    }
}
