//! Namespace operations: lookup, readlink, link and unlink.

mod hot;
pub(super) mod make;
pub(super) mod prefetch;
mod rename;
mod xattr;

use crate::{
    error::Error,
    file::table::journals,
    fs::{Dfs, handle::OpenFile, stalled::Origin},
    link::{Reply, Source, ask},
    program::Program,
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Change, Changed, Make, Remover, RemoverKind},
    error::FsError,
    id::InodeId,
    name::Name,
    time::Timestamp,
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

impl Dfs {
    /// [`Dfs::lookup`], if the cache can serve it.
    pub fn try_lookup(&self, parent: InodeId, name: &Name) -> Option<Result<Attr, Error>> {
        let now = self.now();
        match self.core.attrs.name(parent, name, now) {
            _ if self.core.master.backlog.hides(parent, name) => None,
            Some((Some(inode), _)) => self.try_getattr(inode).map(Ok),
            Some((None, _)) => Some(Err(FsError::NotFound.into())),
            None => {
                let (directory, _) = self.core.attrs.attr(parent, now)?;
                let absent = self.core.negative_cache.is_absent(&directory, name);
                absent.then(|| Err(FsError::NotFound.into()))
            }
        }
    }

    /// Whether the caller must check root's permissions as those of user 65534. The master cannot, because
    /// requests name no user.
    pub fn squashes_root(&self) -> bool {
        let session = self.core.master.last_session();
        session.is_some_and(|session| session.squashes_root.load(Ordering::Acquire))
    }

    /// Fails if this client's identity may not write a file. The master rejects the writes anyway,
    /// but programs expect the error from open(2).
    pub async fn check_writable(&self, inode: InodeId) -> Result<(), Error> {
        const READ_WRITE: u16 = 0o6;
        let session = self.core.master.session().await?;
        if session.read_only {
            return Err(FsError::ReadOnly("this identity may only read".to_owned()).into());
        }
        if session.squash
            && self.getattr(inode).await?.rights_without_root() & READ_WRITE != READ_WRITE
        {
            let why = "root owns it, and this identity squashes root";
            return Err(FsError::Denied(why.to_owned()).into());
        }
        Ok(())
    }

    /// The inode under `name`, if the entry is leased.
    pub fn try_named(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.core.attrs.name(parent, name, self.now())?.0
    }

    /// The inode that the cache has for `name`, even if the entry has expired.
    pub fn last_named(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.core.attrs.old_name(parent, name)
    }

    /// Looks up `name` in `parent`.
    pub async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        if let Some(answer) = self.try_lookup(parent, name) {
            return answer;
        }
        // The next open of such a file would need a view too.
        let named = self.try_named(parent, name);
        if let Some(file) = named.and_then(|inode| self.table.awaiting_its_turn(inode))
            && Box::pin(file.refresh()).await == Ok(true)
            && let Some(answer) = self.try_lookup(parent, name)
        {
            return answer;
        }
        let backlog = &self.core.master.backlog;
        let named = tokio::select! {
            biased;
            named = backlog.until_stalled(|unsent| unsent.named(parent, name)) => named,
            found = self.look_up_applied(parent, name) => return found,
        };
        Box::pin(self.getattr(named.ok_or(FsError::NotFound)?)).await
    }

    /// Looks up a name at the master, once that has all its changes.
    async fn look_up_applied(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        if self.fetch_after_miss(parent, Some(name)).await.is_some()
            && let Some(answer) = self.try_lookup(parent, name)
        {
            return answer;
        }
        let master = &self.core.master;
        let above = self.core.attrs.lease_of(parent, self.now());
        let asked = loop {
            let revision = master.backlog.revision();
            let asked = ask!(master, "a lookup", lookup(parent, name)).await;
            let Ok(Reply { answer, .. }) = &asked else {
                break asked;
            };
            if master.backlog.affects(parent) {
                master.follow_unless_shown(parent, Some(name)).await?;
            }
            if let Some(found) = answer
                && master.backlog.affects(found.inode)
            {
                master.follow_unless_shown(found.inode, None).await?;
            }
            if revision == master.backlog.revision() {
                break asked;
            }
        };
        let Reply { source, answer, .. } =
            asked.inspect_err(|_| self.core.attrs.forget_name(parent, name))?;
        let (now, named) = (self.now(), answer.as_ref().map(|attr| attr.inode));
        let attrs = &self.core.attrs;
        attrs.learn_name(parent, name, named, source, now);
        self.core.misses.lock().answered(parent, named.is_none());
        let found = self.learn(answer.ok_or(FsError::NotFound)?, source);
        attrs.learn_place(found.inode, parent, name);
        attrs.learn_parent(found.inode, parent);
        if let (None, Some((stamp, at))) = (source.stamp, above)
            && self.hot_permissions(found.inode).await.is_some()
        {
            let stamp = Some(stamp);
            attrs.learn_name(parent, name, named, Source { stamp, ..source }, at);
        }
        Ok(found)
    }

    /// Like [`Dfs::lookup`], and [pins](Dfs::pin) a regular file that this client may open.
    pub async fn lookup_pinned(
        &self,
        parent: InodeId,
        name: &Name,
    ) -> Result<(Attr, Option<Arc<OpenFile>>), Error> {
        let mut attr = self.lookup(parent, name).await?;
        while attr.kind == FileKind::File {
            match self.pin(attr.inode).await {
                Ok(pin) => return Ok((self.getattr(attr.inode).await?, Some(pin))),
                Err(Error::Refused(FsError::Stale(_))) => {}
                Err(Error::Refused(_)) => break,
                Err(error) => return Err(error),
            }
            // With a lookup and an open, a distant client could lose against a quick writer for ever.
            let next = match self
                .change(Change::OpenNamed {
                    parent,
                    name: name.clone(),
                })
                .await
            {
                Ok(Reply {
                    answer: Changed::Opened(view),
                    ..
                }) => view.attr,
                Ok(_) | Err(Error::Refused(_)) => self.lookup(parent, name).await?,
                Err(error) => return Err(error),
            };
            // A limited client can find the name of a file that belongs to another subtree.
            if std::mem::replace(&mut attr, next).inode == attr.inode {
                break;
            }
        }
        Ok((attr, None))
    }

    /// The place of the data file, if `inode` was found under the name of LMDB's lock file.
    pub fn lmdb_data(&self, inode: InodeId) -> Option<(InodeId, Name)> {
        self.core.attrs.shared_memory.lmdb_data(inode)
    }

    /// Returns the parent of directory `inode`.
    pub async fn parent(&self, inode: InodeId) -> Result<InodeId, Error> {
        if let Some(parent) = self.core.attrs.parent(inode, self.now()) {
            return Ok(parent);
        }
        let asked = ask!(self.core.master, "a parent", parent(inode));
        match self.ask_unless_unsent(inode, asked).await? {
            Origin::Master(reply) => Ok(self.learn(reply.answer, reply.source).inode),
            // A deferred rename leaves a directory in its parent.
            Origin::Backlog(made) => Ok(made.parent),
        }
    }

    /// The target of a symbolic link.
    pub async fn readlink(&self, inode: InodeId) -> Result<Bytes, Error> {
        let target = ask!(self.core.master, "the target of a link", readlink(inode));
        match self.ask_unless_unsent(inode, target).await? {
            Origin::Master(reply) => Ok(reply.answer),
            Origin::Backlog(made) => match made.what {
                Make::Symlink(target) => Ok(target),
                _ => Err(FsError::Invalid(format!("inode {inode} is no symbolic link")).into()),
            },
        }
    }

    /// Another name for an inode, or the first one for a file of [`Dfs::create_unnamed`].
    pub async fn link(&self, inode: InodeId, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        let file = self.table.get(inode);
        let unnamed = file.filter(|file| file.unnamed.load(Ordering::Relaxed));
        let change = match &unnamed {
            Some(file) => {
                // The name must not appear before the content.
                file.flush().await?;
                Change::LinkUnnamed {
                    inode,
                    parent,
                    name: name.clone(),
                }
            }
            None => Change::Link {
                inode,
                parent,
                name: name.clone(),
            },
        };
        let learn = |made| {
            let (attr, source) = self.made(parent, name, made)?;
            if let Some(file) = &unnamed {
                file.unnamed.store(false, Ordering::Relaxed);
            }
            Ok(self.learn(attr, source))
        };
        let deferred = match self.is_lone(parent, name, &change)? {
            true => None,
            false => {
                self.defer(parent, &change, |_, reply| learn(Ok(reply)))
                    .await?
            }
        };
        match deferred {
            Some(attr) => Ok(attr),
            None => {
                let session = self.core.master.session().await?;
                self.core.master.drain(&session, None).await?;
                if self.core.master.backlog.is_pending() || !self.core.master.lost.is_empty() {
                    self.check_complete(&self.getattr(inode).await?).await?;
                }
                learn(self.core.master.change(&session, change).await)
            }
        }
    }

    /// Whether a [`Program`] creates a name outside a burst. It may rely on the failure of every other
    /// creation of that name, which only the master can promise.
    fn is_lone(&self, parent: InodeId, name: &Name, change: &Change) -> Result<bool, Error> {
        let (bursts, now) = (&self.core.bursts, self.now());
        let is_lone = Program::current()
            .is_some_and(|program| !bursts.lock().begin(program.id, (parent, name), now));
        if is_lone {
            self.core.master.lost.check_program(change)?;
        }
        Ok(is_lone)
    }

    /// Records a new name of the current [`Program`].
    fn note_created(&self, parent: InodeId, name: &Name) {
        if let Some(program) = Program::current() {
            (self.core.bursts.lock()).note(program.id, (parent, name), self.now());
        }
    }

    /// Whether the current [`Program`] has recently created this name.
    fn has_created(&self, parent: InodeId, name: &Name) -> bool {
        Program::current().is_some_and(|program| {
            self.core
                .bursts
                .lock()
                .has_created(program.id, (parent, name))
        })
    }

    /// Fails for a file whose content may be incomplete, once. Such a file must not replace a good
    /// one, or appear under its final name.
    async fn check_complete(&self, attr: &Attr) -> Result<(), Error> {
        self.core.master.follow_backlog(&[attr.inode]).await?;
        match attr.kind == FileKind::File && self.core.master.lost.refuses_name(attr) {
            true => Err(Error::HandleLost(attr.inode)),
            false => Ok(()),
        }
    }

    /// Caches a new directory entry. Returns the inode's attributes and their source.
    pub(crate) fn made(
        &self,
        parent: InodeId,
        name: &Name,
        made: Result<Reply<Changed>, Error>,
    ) -> Result<(Attr, Source), Error> {
        self.core.attrs.forget_name(parent, name);
        let Reply { source, answer, .. } = made.inspect_err(|e| self.doubt(e, &[parent]))?;
        let Changed::Made { attr, parent: dir } = answer else {
            return Err(Error::Unfitting("to Make or Link".to_owned()));
        };
        self.core.master.lost.take_rename(parent, name);
        let (now, named) = (self.now(), Some(attr.inode));
        self.note_created(parent, name);
        self.core.negative_cache.changed(&dir, Some(name));
        let attrs = &self.core.attrs;
        attrs.learn_name(parent, name, named, source, now);
        self.learn(dir, source);
        Ok((attr, source))
    }

    /// Drops directories from the negative cache after a failed change. Only a rejection other than
    /// `Exists` leaves their contents known.
    fn doubt(&self, error: &Error, directories: &[InodeId]) {
        let known = matches!(error, Error::Refused(why) if *why != FsError::Exists);
        if !known {
            for directory in directories {
                self.core.negative_cache.doubt(*directory);
            }
        }
    }

    /// Unlinks a non-directory; returns its attributes afterwards.
    pub async fn unlink(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        self.unlink_by(parent, name, None).await
    }

    /// Like [`Dfs::unlink`], and records the command for `dfs undo`.
    pub async fn unlink_by(
        &self,
        parent: InodeId,
        name: &Name,
        remover: Option<Remover>,
    ) -> Result<Attr, Error> {
        if remover
            .as_ref()
            .is_some_and(|one| one.kind != RemoverKind::Writer)
        {
            self.flush_for_trash(parent, name).await?;
        }
        let change = Change::removal(parent, name.clone(), false, remover);
        if let Some(database) = journals::database_of(name) {
            match self.lookup(parent, &database).await {
                Ok(attr) if self.table.has_lost_lock(attr.inode) => {
                    return Err(Error::HandleLost(attr.inode));
                }
                Ok(_) | Err(Error::Refused(_)) => {}
                Err(error) => return Err(error),
            }
        }
        self.remove(parent, name, change).await
    }

    /// The trash needs the buffered writes of an open file. Their failure concerns only the writer.
    async fn flush_for_trash(&self, parent: InodeId, name: &Name) -> Result<(), Error> {
        if let Some(file) = self
            .last_named(parent, name)
            .and_then(|inode| self.table.get(inode))
            && !self.defer_flush(file.inode).await?
        {
            tokio::select! {
                biased;
                () = file.until_starved(Duration::ZERO) => {}
                () = self.core.master.backlog.until_stalled_with(file.inode) => {}
                _ = file.flush() => {}
            }
        }
        Ok(())
    }

    /// Removes an empty directory; returns its attributes afterwards.
    pub async fn rmdir(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        self.rmdir_by(parent, name, None).await
    }

    /// Like [`Dfs::rmdir`], and records the command for `dfs undo`.
    pub async fn rmdir_by(
        &self,
        parent: InodeId,
        name: &Name,
        remover: Option<Remover>,
    ) -> Result<Attr, Error> {
        let change = Change::removal(parent, name.clone(), true, remover);
        self.remove(parent, name, change).await
    }

    /// The estimate of the master's clock (N7), for [`Remover::began`].
    pub fn master_time(&self) -> Timestamp {
        self.core.master.now()
    }

    async fn remove(&self, parent: InodeId, name: &Name, change: Change) -> Result<Attr, Error> {
        self.check_own_name(parent, name).await?;
        let learn = |removed| self.removed(parent, name, removed);
        if let Some(attr) = self
            .defer(parent, &change, |_, reply| learn(Ok(reply)))
            .await?
        {
            return Ok(attr);
        }
        self.release_entry(parent, name);
        let _removal = Box::pin(self.table.before_removal()).await?;
        if let Some(attr) = Box::pin(self.remove_unsent((parent, name), &change)).await? {
            return Ok(attr);
        }
        learn(self.change(change).await)
    }

    /// Stops deferring changes of the inode under a name, which a synchronous change will remove.
    fn release_entry(&self, parent: InodeId, name: &Name) {
        let session = self.core.master.live_session();
        if let Some((session, inode)) = session.zip(self.last_named(parent, name)) {
            session.window.update_leases(|leases| leases.release(inode));
        }
    }

    fn removed(
        &self,
        parent: InodeId,
        name: &Name,
        removed: Result<Reply<Changed>, Error>,
    ) -> Result<Attr, Error> {
        self.core.attrs.forget_name(parent, name);
        let Reply { source, answer, .. } = removed.inspect_err(|e| self.doubt(e, &[parent]))?;
        let Changed::Removed { attr, parent: dir } = answer else {
            return Err(Error::Unfitting("to Unlink or Rmdir".to_owned()));
        };
        self.core.negative_cache.changed(&dir, None);
        let (attrs, now) = (&self.core.attrs, self.now());
        attrs.learn_name(parent, name, None, source, now);
        if attr.kind == FileKind::Directory {
            self.core.negative_cache.doubt(attr.inode);
        }
        self.learn(dir, source);
        if attr.links == 0 {
            self.table.let_go(attr.inode);
        }
        Ok(self.learn(attr, source))
    }
}
