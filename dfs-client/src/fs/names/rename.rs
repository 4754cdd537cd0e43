//! rename: flushes the moved file, and updates the cached names of both directories.

use crate::{
    error::Error,
    file::ignore_quota_error,
    fs::Dfs,
    link::{Reply, Source},
    program::Program,
    record::Renaming,
    write::OTHERS_SYNC,
};
use dfs_host::journal::Recorded;
use dfs_proto::{
    attr::{Attr, FileKind},
    change::{Change, Changed, RenameMode},
    error::FsError,
    id::InodeId,
    name::Name,
};
use std::sync::atomic::Ordering;
use tokio::time::Instant;

impl Dfs {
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
        self.check_own_name(parent, name).await?;
        let unnamed = match mode {
            RenameMode::Unnamed(inode) => self.table.get(inode),
            _ => None,
        };
        match &unnamed {
            Some(file) => Box::pin(file.flush()).await?,
            None => {
                self.flush_source((parent, name), (new_parent, new_name))
                    .await?
            }
        }
        if name.is_draft() {
            Box::pin(self.flush_for_trash(new_parent, new_name)).await?;
        }
        let change = Change::Rename {
            parent,
            name: name.clone(),
            new_parent,
            new_name: new_name.clone(),
            mode,
        };
        let learn = |renamed| self.renamed((parent, name), (new_parent, new_name), mode, renamed);
        // A program claims a job by renaming another one's file, and a name by a rename that replaces nothing.
        let is_claim = mode == RenameMode::NoReplace || !self.has_created(parent, name);
        let is_lone = is_claim && self.is_lone(new_parent, new_name, &change)?;
        let learn_deferred = |_: &_, reply| learn(Ok((reply, None)));
        if !is_lone && self.defer(parent, &change, learn_deferred).await?.is_some() {
            return Ok(());
        }
        self.release_entry(parent, name);
        self.release_entry(new_parent, new_name);
        let _removal = Box::pin(self.table.before_removal()).await?;
        let until = Instant::now() + self.core.settings.operation_timeout;
        let renamed = loop {
            let session = self.core.master.session().await?;
            self.core.master.drain(&session, None).await?;
            if self.core.master.backlog.is_pending() || !self.core.master.lost.is_empty() {
                let moved = match mode {
                    RenameMode::Unnamed(inode) => Box::pin(self.getattr(inode)).await?,
                    _ => self.lookup(parent, name).await?,
                };
                self.check_complete(&moved).await?;
            }
            match self.send_rename(&session, &change).await {
                Err(Error::Refused(FsError::SyncFirst(blocks))) if Instant::now() < until => {
                    let own = &self.core.blocks;
                    own.sync_first(&session, blocks, OTHERS_SYNC).await?;
                }
                renamed => break renamed,
            }
        };
        if let Some(file) = unnamed.filter(|_| renamed.is_ok()) {
            file.unnamed.store(false, Ordering::Relaxed);
        }
        learn(renamed)
    }

    /// Records the source of a rename in the journal. Hold the result until the program has the answer.
    pub fn record_rename(&self, parent: InodeId, name: &Name) -> Option<Recorded> {
        Some(self.core.master.journal.write(&Renaming {
            program: Program::current()?.id,
            parent,
            name: name.clone(),
            inode: self.last_named(parent, name),
        }))
    }

    /// Stops the clean-up after a rename that a crash has failed, if the source names another file by now.
    /// That may be another client's lock file.
    pub(in crate::fs) async fn check_own_name(
        &self,
        parent: InodeId,
        name: &Name,
    ) -> Result<(), Error> {
        if let Some(failed) = self.core.master.lost.take_rename(parent, name)
            && failed.inode != Some(Box::pin(self.lookup(parent, name)).await?.inode)
        {
            return Err(Error::HandleLost(failed.inode.unwrap_or(parent)));
        }
        Ok(())
    }

    /// Caches the outcome of a rename, which comes with the stamp of a lease on only the moved file.
    pub(in crate::fs) fn renamed(
        &self,
        (parent, name): (InodeId, &Name),
        (new_parent, new_name): (InodeId, &Name),
        mode: RenameMode,
        renamed: Result<(Reply<Changed>, Option<u64>), Error>,
    ) -> Result<(), Error> {
        self.core.attrs.forget_name(parent, name);
        self.core.attrs.forget_name(new_parent, new_name);
        let both = [parent, new_parent];
        let (Reply { source, answer, .. }, of_file) =
            renamed.inspect_err(|e| self.doubt(e, &both))?;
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
        self.note_created(new_parent, new_name);
        let negative_cache = &self.core.negative_cache;
        if parent != new_parent {
            // An exchange adds no name to the source directory.
            negative_cache.changed(&dir, None);
            let open = |moved: &Attr| self.table.get(moved.inode);
            let files = other.iter().chain([&attr]).filter_map(open);
            files.for_each(|file| file.reset_account());
        }
        negative_cache.changed(&new_dir, Some(new_name));
        let has_whiteout = matches!(mode, RenameMode::Whiteout { .. });
        if has_whiteout {
            negative_cache.doubt(parent);
        }
        self.learn(dir, source);
        self.learn(new_dir, source);
        let attrs = &self.core.attrs;
        attrs.learn_name(new_parent, new_name, named, source, now);
        attrs.bind_name((new_parent, new_name), (attr.inode, source.index), of_file);
        let left = match (mode, &other) {
            (RenameMode::Exchange, Some(other)) => Some(other.inode),
            _ => None,
        };
        // Renamed onto another name of itself, a file keeps both.
        let may_have_both = source.deferred == 0
            && attr.kind != FileKind::Directory
            && attr.links > 1
            && other.is_none();
        if (parent, name) != (new_parent, new_name) {
            // Even an entry without a lease keeps an older reply from restoring the name.
            let stamp = source.stamp.filter(|_| !may_have_both && !has_whiteout);
            let source = Source { stamp, ..source };
            attrs.learn_name(parent, name, left, source, now);
        }
        let moved = attr.inode;
        if of_file.is_none() {
            self.learn(attr, source);
        }
        attrs.learn_parent(moved, new_parent);
        attrs.note_granted(moved, new_parent, new_name);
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
        if let Some(file) = moving.and_then(|inode| self.table.get(inode))
            && !self.defer_flush(file.inode).await?
        {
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
}
