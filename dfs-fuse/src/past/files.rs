//! Opens and reads the files and symbolic links of the past. Each open asks the master.

use super::{
    state::{Held, Past, asked, request, unfitting},
    visitors::Visitor,
};
use crate::{answer::Refuse, metrics::Verb, read_ahead};
use dfs_client::{Error, PastFile, Seek};
use dfs_proto::{
    service::{PastAnswer, PastQuery},
    view::{Content, View},
};
use fuser::{Errno, FileHandle, FopenFlags, INodeNo, OpenFlags, ReplyData, ReplyOpen};
use std::sync::Arc;

impl Past {
    async fn file<'a>(&self, held: &'a Held) -> Result<&'a PastFile, Error> {
        let request = || {
            request(
                &held.visitor,
                held.inode.place.tree,
                held.inode.path(),
                PastQuery::Open,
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
            PastQuery::View(0),
        );
        let dfs = self.dfs.clone();
        let work = async move {
            match dfs.past(&request).await? {
                PastAnswer::View(View {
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
