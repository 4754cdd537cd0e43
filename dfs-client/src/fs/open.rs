//! Opens and pins files, validates the pages that the cache holder has of them, and protects running programs
//! (ETXTBSY).

use super::{Dfs, handle::OpenFile};
use crate::{
    cache::Reopened,
    error::Error,
    file::{File, acquire, draft, table::Opening},
    link::{Reply, Source},
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Change, Changed},
    error::FsError,
    extent::FileRange,
    id::InodeId,
    session::acquire::Intent,
    view::View,
};
use std::sync::{Arc, atomic::Ordering};
use tokio::time::{Instant, timeout_at};

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenHow {
    /// Truncate to zero atomically with the open (O_TRUNC).
    pub truncate: bool,
    /// Clear the set-user-id and set-group-id bits if truncation requires it.
    pub kill_privileges: bool,
}

/// The result of opening a file.
#[derive(Debug, Clone)]
pub struct Opened {
    /// The handle.
    pub file: Arc<OpenFile>,
    /// The attributes at the moment of opening.
    pub attr: Attr,
    /// Only this client has changed the content since its last open, so cached pages are valid.
    pub keep_cache: bool,
    /// Size or version differs from the last returned attributes. The caller must invalidate those
    /// before completing the open.
    pub attrs_changed: bool,
}

/// A new handle, and the validity of the cache holder's copy.
type Handle = (Arc<OpenFile>, Reopened);

impl Dfs {
    /// Opens a file.
    pub async fn open(&self, inode: InodeId, how: OpenHow) -> Result<Opened, Error> {
        if self.table.get(inode).is_none() {
            Box::pin(acquire::before_open(&self.core, &self.table, inode, false)).await;
        }
        let handle = self.open_held(inode, how, false).await?;
        if how.truncate {
            self.core.master.lost.forget(inode);
        }
        Ok(opened(handle))
    }

    /// Like [`Dfs::open`], but need not wait for the master's log. If this client is cut off within a second,
    /// and another one removes the file meanwhile, reads fail.
    pub async fn open_to_read(&self, inode: InodeId) -> Result<Opened, Error> {
        if self.table.get(inode).is_none() {
            Box::pin(acquire::before_open(&self.core, &self.table, inode, true)).await;
        }
        let handle = match self.try_begin_view(inode) {
            Some(opening) => Box::pin(self.open_by_view(opening)).await?,
            None => self.open_held(inode, OpenHow::default(), true).await?,
        };
        if !self.table.postpone_open(&self.core, &handle.0.file) {
            handle.0.file.log_open().await?;
        }
        Ok(opened(handle))
    }

    /// Returns the right to view a leased file that the session does not hold in any way.
    fn try_begin_view(&self, inode: InodeId) -> Option<Opening> {
        let (master, (attr, _)) = (&self.core.master, self.core.attrs.attr(inode, self.now())?);
        let is_plain = attr.kind == FileKind::File
            && attr.links > 0
            && !master.backlog.is_pending()
            && !master.live_session()?.window.lock().leases.holds(inode);
        is_plain.then(|| self.table.try_begin_attempt(inode))?
    }

    async fn open_by_view(&self, opening: Opening) -> Result<Handle, Error> {
        let master = &self.core.master;
        let session = master.session().await?;
        let Reply { source, answer, .. } = master.view(opening.inode, FileRange::default()).await?;
        let reopened = self.core.attrs.open(&answer.attr, source, self.now());
        let held = (self.table).add_viewed(&self.core, &session, answer, source.index);
        Ok((self.fresh_handle(held)?, reopened))
    }

    /// Adds a handle to a held file, or opens it at the master.
    async fn open_held(
        &self,
        inode: InodeId,
        how: OpenHow,
        reads_only: bool,
    ) -> Result<Handle, Error> {
        let (file, seen) = match self.hold(inode).await? {
            Ok(held) => held,
            Err(opening) => return self.open_at_master(opening, how).await,
        };
        if file.is_unused.swap(false, Ordering::Relaxed) {
            self.core.demand.lock().of(Intent::Read).used(self.now());
        }
        let handle = self.handle((file.clone(), seen));
        file.delivered().await?;
        if !reads_only {
            file.log_open().await?;
        }
        let as_it_was = !how.truncate && file.is_leased();
        let reopen = || self.core.attrs.reopen(inode, self.now());
        let reopened = match as_it_was.then(reopen).flatten() {
            Some(reopened) => reopened,
            None => {
                let (view, source) = self.view_again(&file, how).await?;
                self.core.attrs.open(&view.attr, source, self.now())
            }
        };
        Ok((handle, reopened))
    }

    async fn open_at_master(&self, opening: Opening, how: OpenHow) -> Result<Handle, Error> {
        let change = Change::Open {
            inode: opening.inode,
            truncate: how.truncate,
            kill_privileges: how.kill_privileges,
        };
        let session = self.core.master.session().await?;
        let Reply {
            source,
            writes,
            answer,
        } = self.core.master.change(&session, change).await?;
        let Changed::Opened(view) = answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        let reopened = self.core.attrs.open(&view.attr, source, self.now());
        let held = self.table.add(&self.core, &session, view, source.index);
        held.0.note_claim(source, writes);
        if how.truncate {
            held.0.note_truncated(source.index);
        }
        Ok((self.fresh_handle(held)?, reopened))
    }

    /// A handle that only keeps a file alive, if the session holds the file already. Never waits.
    pub fn try_pin(&self, inode: InodeId) -> Option<Arc<OpenFile>> {
        let pin = self.handle(self.table.try_hold(inode)?);
        // The open of another handle is logged before a removal.
        (pin.file.is_logged() || !pin.is_alone()).then_some(pin)
    }

    /// A handle that only keeps a file alive. Unlike [`Dfs::open`], it does not validate cached pages.
    /// It is refused for a closed file whose changes cannot be delivered.
    pub async fn pin(&self, inode: InodeId) -> Result<Arc<OpenFile>, Error> {
        let held = tokio::select! {
            biased;
            () = self.core.master.backlog.until_stalled_with(inode) => {
                let refusal = || FsError::Unavailable("the file's changes are unsent".to_owned());
                return Ok(self.try_pin(inode).ok_or_else(refusal)?);
            }
            held = self.hold(inode) => held?,
        };
        let _opening = match held {
            Ok(held) => {
                let pin = self.handle(held);
                return pin.file.log_open().await.map(|()| pin);
            }
            Err(opening) => opening,
        };
        let change = File::plain_open(inode);
        let session = self.core.master.session().await?;
        let Reply { source, answer, .. } = self.core.master.change(&session, change).await?;
        let Changed::Opened(view) = answer else {
            return Err(Error::Unfitting("to Open".to_owned()));
        };
        self.fresh_handle(self.table.add(&self.core, &session, view, source.index))
    }

    /// [`Table::hold`] with a deadline.
    async fn hold(&self, inode: InodeId) -> Result<Result<(Arc<File>, u64), Opening>, Error> {
        self.core.master.follow_backlog(&[inode]).await?;
        let until = Instant::now() + self.core.settings.operation_timeout;
        let held = timeout_at(until, self.table.hold(inode)).await;
        held.map_err(|_| Error::TimedOut {
            waited_for: format!("inode {inode}: a concurrent open or close"),
            after: self.core.settings.operation_timeout,
        })
    }

    fn handle(&self, held: (Arc<File>, u64)) -> Arc<OpenFile> {
        OpenFile::new(
            self.core.clone(),
            self.table.clone(),
            held,
            self.core.number(),
        )
    }

    /// Like [`Dfs::handle`], for a newly opened file. Fails like any change if the session has
    /// ended since. The move to the next session may already have missed this file.
    pub(crate) fn fresh_handle(&self, held: (Arc<File>, u64)) -> Result<Arc<OpenFile>, Error> {
        let file = held.0.clone();
        let handle = self.handle(held);
        match file.is_between_sessions() {
            true => Err(Error::SessionLost),
            false => Ok(handle),
        }
    }

    async fn view_again(&self, file: &Arc<File>, how: OpenHow) -> Result<(View, Source), Error> {
        if how.truncate {
            return file.open_truncated(how.kill_privileges).await;
        }
        let inode = file.inode;
        let Reply { source, answer, .. } =
            self.core.master.view(inode, FileRange::default()).await?;
        file.learn(answer.clone(), source.index);
        Ok((answer, source))
    }
}

fn opened((handle, reopened): Handle) -> Opened {
    let attr = handle.attr();
    // Without a lease, another client's write would not invalidate the pages.
    let keep_cache = reopened.keep_pages && handle.file.is_leased();
    handle.file.note_open(keep_cache);
    Opened {
        file: handle,
        attr,
        keep_cache,
        attrs_changed: reopened.moved,
    }
}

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
