//! Namespace operations: lookup, mkdir, link, unlink, rename and extended attributes.

use crate::{
    error::Error,
    file::ignore_quota_error,
    fs::Dfs,
    link::{Reply, Source},
    write::OTHERS_SYNC,
};
use bytes::Bytes;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Caller, Change, Changed, Make, RenameMode, XattrMode},
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    service::MasterClient,
};
use std::sync::atomic::Ordering;
use tokio::time::Instant;

impl Dfs {
    /// [`Dfs::lookup`], if the cache can serve it.
    pub fn try_lookup(&self, parent: InodeId, name: &Name) -> Option<Result<Attr, Error>> {
        let now = self.now();
        match self.core.attrs.name(parent, name, now) {
            Some((Some(inode), _)) => self.try_getattr(inode).map(Ok),
            Some((None, _)) => Some(Err(FsError::NotFound.into())),
            None => {
                let (directory, _) = self.core.attrs.attr(parent, now)?;
                let absent = self.core.negative_cache.is_absent(&directory, name);
                absent.then(|| Err(FsError::NotFound.into()))
            }
        }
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

    /// The inode that the cache has for `name`, even if the entry has expired.
    pub fn last_named(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.core.attrs.old_name(parent, name)
    }

    /// Looks up `name` in `parent`.
    pub async fn lookup(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        if let Some(answer) = self.try_lookup(parent, name) {
            return answer;
        }
        let lookup = |client: MasterClient, context, session: SessionId| {
            let name = name.clone();
            async move { client.lookup(context, session, parent, name).await }
        };
        let asked = self.core.master.ask("a lookup", lookup).await;
        let Reply { source, answer, .. } =
            asked.inspect_err(|_| self.core.attrs.forget_name(parent, name))?;
        let (now, named) = (self.now(), answer.as_ref().map(|attr| attr.inode));
        let attrs = &self.core.attrs;
        attrs.learn_name(parent, name, named, source, now);
        let found = self.learn(answer.ok_or(FsError::NotFound)?, source);
        attrs.learn_parent(found.inode, parent);
        Ok(found)
    }

    /// Returns the parent of directory `inode`.
    pub async fn parent(&self, inode: InodeId) -> Result<InodeId, Error> {
        if let Some(parent) = self.core.attrs.parent(inode, self.now()) {
            return Ok(parent);
        }
        let parent = |client: MasterClient, context, session: SessionId| async move {
            client.parent(context, session, inode).await
        };
        let Reply { source, answer, .. } = self.core.master.ask("a parent", parent).await?;
        Ok(self.learn(answer, source).inode)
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
        let name_here = name.clone();
        let change = Change::Make {
            parent,
            name: name_here,
            what,
            mode,
            caller,
        };
        let made = self.change(change).await;
        let (attr, source) = self.made(parent, name, made)?;
        if attr.kind == FileKind::Directory {
            self.core.negative_cache.made(&attr);
        }
        let made = self.learn(attr, source);
        self.core.attrs.learn_parent(made.inode, parent);
        Ok(made)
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
        let made = self.change(change).await;
        let (attr, source) = self.made(parent, name, made)?;
        if let Some(file) = unnamed {
            file.unnamed.store(false, Ordering::Relaxed);
        }
        Ok(self.learn(attr, source))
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
        let (now, named) = (self.now(), Some(attr.inode));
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
        let change = Change::Unlink {
            parent,
            name: name.clone(),
        };
        let removed = self.change(change).await;
        self.removed(parent, name, removed)
    }

    /// Removes an empty directory; returns its attributes afterwards.
    pub async fn rmdir(&self, parent: InodeId, name: &Name) -> Result<Attr, Error> {
        let change = Change::Rmdir {
            parent,
            name: name.clone(),
        };
        let removed = self.change(change).await;
        self.removed(parent, name, removed)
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

    /// Renames an entry. Syncs the source first if it would otherwise replace more durable data
    /// (D3).
    pub async fn rename(
        &self,
        parent: InodeId,
        name: &Name,
        new_parent: InodeId,
        new_name: &Name,
        mode: RenameMode,
    ) -> Result<(), Error> {
        self.flush_source((parent, name), (new_parent, new_name))
            .await?;
        let change = Change::Rename {
            parent,
            name: name.clone(),
            new_parent,
            new_name: new_name.clone(),
            mode,
        };
        let until = Instant::now() + self.core.settings.operation_timeout;
        let renamed = loop {
            match self.change(change.clone()).await {
                Err(Error::Refused(FsError::SyncFirst(blocks))) if Instant::now() < until => {
                    let session = self.core.master.session().await?;
                    let own = &self.core.blocks;
                    own.sync_first(&session, blocks, OTHERS_SYNC).await?;
                }
                renamed => break renamed,
            }
        };
        self.core.attrs.forget_name(parent, name);
        self.core.attrs.forget_name(new_parent, new_name);
        let both = [parent, new_parent];
        let Reply { source, answer, .. } = renamed.inspect_err(|e| self.doubt(e, &both))?;
        let Changed::Renamed {
            attr,
            parent: dir,
            new_parent: new_dir,
            other,
        } = answer
        else {
            return Err(Error::Unfitting("to Rename".to_owned()));
        };
        let (now, named) = (self.now(), Some(attr.inode));
        let negative_cache = &self.core.negative_cache;
        if parent != new_parent {
            // An exchange adds no name to the source directory.
            negative_cache.changed(&dir, None);
            let open = |moved: &Attr| self.table.get(moved.inode);
            let files = other.iter().chain([&attr]).filter_map(open);
            files.for_each(|file| file.reset_account());
        }
        negative_cache.changed(&new_dir, Some(new_name));
        self.learn(dir, source);
        self.learn(new_dir, source);
        let attrs = &self.core.attrs;
        attrs.learn_name(new_parent, new_name, named, source, now);
        let left = match (mode, &other) {
            (RenameMode::Exchange, Some(other)) => Some(other.inode),
            _ => None,
        };
        // Renamed onto another name of itself, a file keeps both.
        let may_have_both = attr.kind != FileKind::Directory && attr.links > 1 && other.is_none();
        if (parent, name) != (new_parent, new_name) && !may_have_both {
            attrs.learn_name(parent, name, left, source, now);
        }
        let moved = self.learn(attr, source);
        attrs.learn_parent(moved.inode, new_parent);
        if let Some(other) = other {
            attrs.learn_parent(other.inode, parent);
            self.core.negative_cache.doubt(other.inode);
            if other.links == 0 {
                self.table.let_go(other.inode);
            }
            self.learn(other, source);
        }
        Ok(())
    }

    /// Flushes the file that a rename is about to move.
    async fn flush_source(
        &self,
        (parent, name): (InodeId, &Name),
        (new_parent, new_name): (InodeId, &Name),
    ) -> Result<(), Error> {
        // A stale entry is harmless: it only flushes another file early.
        let moving = self.core.attrs.old_name(parent, name);
        if let Some(file) = moving.and_then(|inode| self.table.get(inode)) {
            let sent = file.flush().await;
            // A file cut short by a quota must not replace another.
            let replaces = !matches!(self.try_lookup(new_parent, new_name), Some(Err(_)));
            if replaces {
                sent
            } else {
                ignore_quota_error(sent)
            }?;
        }
        Ok(())
    }

    /// The value of an extended attribute.
    pub async fn getxattr(&self, inode: InodeId, name: Bytes) -> Result<Bytes, Error> {
        let getxattr = |client: MasterClient, context, session: SessionId| {
            let name = name.clone();
            async move { client.getxattr(context, session, inode, name).await }
        };
        let value = self.core.master.ask("an extended attribute", getxattr);
        Ok(value.await?.answer)
    }

    /// The names of all extended attributes.
    pub async fn listxattr(&self, inode: InodeId) -> Result<Vec<Bytes>, Error> {
        let listxattr = |client: MasterClient, context, session: SessionId| async move {
            client.listxattr(context, session, inode).await
        };
        let names = self.core.master.ask("extended attributes", listxattr);
        Ok(names.await?.answer)
    }

    /// Sets an extended attribute. For an access-control list, `kill_set_group` means that the
    /// caller is not in the inode's group.
    pub async fn setxattr(
        &self,
        inode: InodeId,
        name: Bytes,
        value: Bytes,
        mode: XattrMode,
        kill_set_group: bool,
    ) -> Result<(), Error> {
        let change = Change::SetXattr {
            inode,
            name,
            value,
            mode,
            kill_set_group,
        };
        self.changed_attr(change).await
    }

    /// Removes an extended attribute.
    pub async fn removexattr(&self, inode: InodeId, name: Bytes) -> Result<(), Error> {
        self.changed_attr(Change::RemoveXattr { inode, name }).await
    }

    async fn changed_attr(&self, change: Change) -> Result<(), Error> {
        let Reply { source, answer, .. } = self.change(change).await?;
        let Changed::Attr(attr) = answer else {
            return Err(Error::Unfitting("to a change of attributes".to_owned()));
        };
        self.learn(attr, source);
        Ok(())
    }
}
