//! Creates inodes: create, O_TMPFILE, mkdir, mknod and symlink, and small files together with their content.

use crate::{
    error::Error,
    file::{
        acquire,
        draft::{self, WholeFile, WholeReplies},
    },
    fs::{Dfs, handle::OpenFile},
    link::{Reply, Session, Source},
    outbox::Terms,
};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Caller, Change, Changed, Make, RenameMode},
    id::InodeId,
    name::Name,
    session::acquire::Intent,
    view::{Content, Layout, View},
};
use std::sync::{Arc, atomic::Ordering};

impl Dfs {
    /// Creates and opens a file. Fails with `Exists` if the name is taken.
    pub async fn create(
        &self,
        parent: InodeId,
        name: &Name,
        mode: u16,
        caller: Caller,
    ) -> Result<(Attr, Arc<OpenFile>), Error> {
        self.create_as((parent, name), mode, caller, false).await
    }

    /// Like [`Dfs::create`]. If it `is_exclusive` (O_EXCL), it is deferred only amid a burst of creations.
    pub async fn create_as(
        &self,
        (parent, name): (InodeId, &Name),
        mode: u16,
        caller: Caller,
        is_exclusive: bool,
    ) -> Result<(Attr, Arc<OpenFile>), Error> {
        let change = Change::Make {
            parent,
            name: name.clone(),
            what: Make::File { open: true },
            mode,
            caller,
        };
        let stamp = self.core.master.lease.stamp();
        let learn = |session: &Arc<Session>, made: Result<Reply<Changed>, Error>| {
            let writes = made.as_ref().ok().and_then(|reply| reply.writes);
            let (attr, mut source) = self.made(parent, name, made)?;
            // A write lease includes the file's read lease, even if the directory gets none.
            source.stamp = source.stamp.or(writes.and(Some(stamp)));
            if source.deferred == 0 {
                (self.core.attrs).bind_name(
                    (parent, name),
                    (attr.inode, source.index),
                    source.stamp,
                );
            }
            let created = self.open_created(session, attr, source, writes)?;
            self.core.attrs.learn_place(created.0.inode, parent, name);
            Ok(created)
        };
        let is_lone = self.is_lone(parent, name, &change)? && is_exclusive;
        let gets_lease = draft::current(&self.core).is_some() && (is_lone || self.is_hot(parent));
        draft::lease_ids(&self.core, parent, gets_lease).await?;
        let learn_deferred = |session: &Arc<Session>, reply| learn(session, Ok(reply));
        if !is_lone && let Some(created) = self.defer(parent, &change, learn_deferred).await? {
            return Ok(created);
        }
        let session = self.core.master.session().await?;
        if !gets_lease {
            return learn(&session, self.core.master.change(&session, change).await);
        }
        // The master must know the directory before this create follows a batch.
        self.core.master.drain(&session, Some(parent)).await?;
        let generation = session.window.lock().leases.generation();
        let made = Box::pin(self.core.master.create(&session, change)).await;
        if let Ok((
            Reply {
                answer: Changed::Made { attr, .. },
                source,
                ..
            },
            true,
        )) = &made
        {
            self.note_write_lease(&session, (attr, source.index), Some(stamp), generation);
        }
        learn(&session, made.map(|(reply, _)| reply))
    }

    /// Creates and opens a file without a name (O_TMPFILE). It inherits from `parent` like a named file.
    /// The master deletes it after the last close, unless [`Dfs::link`] has named it.
    pub async fn create_unnamed(
        &self,
        parent: InodeId,
        mode: u16,
        caller: Caller,
    ) -> Result<(Attr, Arc<OpenFile>), Error> {
        let change = Change::MakeUnnamed {
            parent,
            mode,
            caller,
        };
        let session = self.core.master.session().await?;
        let made = self.core.master.change(&session, change).await?;
        let Changed::Attr(attr) = made.answer else {
            return Err(Error::Unfitting("to MakeUnnamed".to_owned()));
        };
        let (attr, handle) = self.open_created(&session, attr, made.source, made.writes)?;
        handle.file.unnamed.store(true, Ordering::Relaxed);
        Ok((attr, handle))
    }

    fn open_created(
        &self,
        session: &Arc<Session>,
        attr: Attr,
        source: Source,
        writes: Option<u64>,
    ) -> Result<(Attr, Arc<OpenFile>), Error> {
        self.core.attrs.open_anew(&attr, source, self.now());
        let layout = Layout {
            until: u64::MAX,
            ..Layout::default()
        };
        let view = View {
            attr: attr.clone(),
            content: Content::Extents(layout),
        };
        let held = self.table.add(&self.core, session, view, source.index);
        held.0.heard(&attr, source);
        held.0.note_claim(source, writes);
        Ok((attr, self.fresh_handle(held)?))
    }

    /// Creates an inode without opening it: mkdir, mknod or symlink.
    pub async fn make(
        &self,
        parent: InodeId,
        name: &Name,
        what: Make,
        mode: u16,
        caller: Caller,
    ) -> Result<Attr, Error> {
        // A file that is created open needs a handle, which only `create` makes.
        let may_defer = !matches!(what, Make::File { .. });
        draft::lease_ids(&self.core, parent, what == Make::Directory).await?;
        let change = Change::Make {
            parent,
            name: name.clone(),
            what,
            mode,
            caller,
        };
        let learn = |made| {
            let (attr, source) = self.made(parent, name, made)?;
            if attr.kind == FileKind::Directory {
                self.core.negative_cache.made(&attr);
                self.core.listings.made(&attr);
            }
            let made = self.learn(attr, source);
            self.core.attrs.learn_parent(made.inode, parent);
            Ok(made)
        };
        if may_defer
            && !self.is_lone(parent, name, &change)?
            && let Some(made) = self
                .defer(parent, &change, |_, reply| learn(Ok(reply)))
                .await?
        {
            return Ok(made);
        }
        let session = self.core.master.session().await?;
        let generation = session.window.lock().leases.generation();
        let made = self.core.master.change(&session, change).await;
        if let Ok(reply) = &made {
            self.note_directory_lease(&session, reply, generation);
        }
        learn(made)
    }

    /// Records the write lease of a new directory, unless it was recalled since `generation`.
    fn note_directory_lease(&self, session: &Session, reply: &Reply<Changed>, generation: u64) {
        let Changed::Made { attr, .. } = &reply.answer else {
            return;
        };
        let is_on = draft::is_on(&self.core);
        // The master opens it for every session that has ever leased ids.
        if attr.kind != FileKind::Directory || !is_on && session.window.lock().ids == Some(0..0) {
            return;
        }
        let stamp = reply.writes.and(reply.source.stamp);
        let made = (attr, reply.source.index);
        if !self.note_write_lease(session, made, stamp.filter(|_| is_on), generation) {
            // The master may hold the directory open all the same.
            (session.window).update_leases(|leases| leases.close_later([attr.inode]));
        }
    }

    /// Allows deferred changes of an inode that was made at a log index. Returns false if its lease was
    /// recalled since `stamp` and `generation`.
    fn note_write_lease(
        &self,
        session: &Session,
        (attr, changed_at): (&Attr, u64),
        stamp: Option<u64>,
        generation: u64,
    ) -> bool {
        let mut is_valid = false;
        session.window.update_leases(|leases| {
            is_valid = leases.generation() == generation
                && stamp.is_some_and(|stamp| self.core.attrs.keeps_claim(attr.inode, stamp));
            if is_valid {
                let terms = Terms {
                    changed_at,
                    ..Terms::default()
                };
                leases.add(attr, terms, self.now());
            }
        });
        is_valid
    }
}

impl Dfs {
    /// Defers the creation of a file, and returns `false` if that is impossible now. If the caller `insists`,
    /// this first asks for the missing leases. Call it inside [`draft::deferring`].
    pub(crate) async fn defer_whole(
        &self,
        file: &WholeFile<'_>,
        insists: bool,
    ) -> Result<bool, Error> {
        let core = &self.core;
        let old = file
            .replaced
            .as_ref()
            .and_then(|(old, _)| self.table.get(old.inode));
        // The trash needs the buffered writes of the old file.
        if old.is_some_and(|old| old.is_unsent()) {
            return Ok(false);
        }
        draft::lease_ids(core, file.parent, insists).await?;
        draft::make_room(core, file.parent).await?;
        let attempt = || {
            draft::attempt(core, |draft| {
                let replies = draft.defer_whole(file)?;
                Some(self.learn_whole(draft.session, file, replies))
            })
        };
        let mut deferred = attempt();
        if deferred.is_none() && insists {
            core.demand.lock().of(Intent::Change).insist(self.now());
            let change = match file.replaced {
                Some(_) => file.rename(),
                None => file.make(),
            };
            Box::pin(acquire::before_change(core, &self.table, &change)).await;
            draft::make_room(core, file.parent).await?;
            deferred = attempt();
        }
        Ok(deferred.transpose()?.is_some())
    }

    fn learn_whole(
        &self,
        session: &Arc<Session>,
        file: &WholeFile<'_>,
        replies: WholeReplies,
    ) -> Result<(), Error> {
        let WholeReplies {
            made,
            filled: (attr, source),
            renamed,
        } = replies;
        let (parent, writes) = (file.parent, made.writes);
        let (_, created) = self.made(parent, file.first_name(), Ok(made))?;
        self.core.attrs.open_anew(&attr, source, self.now());
        self.core.attrs.learn_place(attr.inode, parent, file.name);
        let view = View {
            attr: attr.clone(),
            content: Content::Inline(file.content.clone()),
        };
        // The master opens the file, so the table must close it.
        let held = self.table.add(&self.core, session, view, source.index);
        held.0.heard(&attr, source);
        held.0.note_claim(created, writes);
        drop(self.fresh_handle(held)?);
        renamed.map_or(Ok(()), |reply| {
            let (from, to) = ((parent, file.first_name()), (parent, file.name));
            self.renamed(from, to, RenameMode::Replace, Ok((reply, None)))
        })
    }
}
