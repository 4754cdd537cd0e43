//! Saves round trips in a directory that several clients change, and that therefore has no lease.

use crate::{
    error::Error,
    file::table::Opening,
    fs::Dfs,
    link::{Reply, Session, Source},
};
use dfs_proto::{
    attr::FileKind,
    change::{Change, Changed, RenameMode},
    extent::INLINE_BYTES_MAX,
    id::InodeId,
    view::Permissions,
};
use std::sync::Arc;

impl Dfs {
    /// Whether an inode is a directory that has no lease and no unsent change.
    pub fn is_hot(&self, inode: InodeId) -> bool {
        let (attrs, master) = (&self.core.attrs, &self.core.master);
        let is_sent = |session: Arc<Session>| session.window.unapplied(Some(inode)).is_none();
        (attrs.old_attr(inode)).is_some_and(|attr| attr.kind == FileKind::Directory)
            && attrs.lease_of(inode, self.now()).is_none()
            && master.live_session().is_some_and(is_sent)
            && !master.backlog.is_pending()
    }

    /// Returns the leased permissions of a directory that has no other lease.
    pub(in crate::fs) async fn hot_permissions(
        &self,
        inode: InodeId,
    ) -> Option<(Permissions, Source)> {
        let (attrs, master) = (&self.core.attrs, &self.core.master);
        let is_hot = self.is_hot(inode);
        if is_hot && attrs.permissions(inode, self.now()).is_none() {
            let Reply { source, answer, .. } = Box::pin(master.permissions(inode)).await?;
            attrs.learn_permissions(inode, answer, source, self.now());
        }
        attrs.permissions(inode, self.now()).filter(|_| is_hot)
    }

    /// Sends a rename. A small file that moves to a hot directory is probably claimed, and will be read
    /// next. The same command therefore opens it. Also returns the stamp of that file's lease.
    pub(in crate::fs) async fn send_rename(
        &self,
        session: &Arc<Session>,
        change: &Change,
    ) -> Result<(Reply<Changed>, Option<u64>), Error> {
        let (core, opening) = (&self.core, self.claimed_by(change));
        let file = opening.as_ref().map(|opening| opening.inode);
        let (renamed, opened) = core
            .master
            .change_and_open(session, change.clone(), file)
            .await?;
        let mut stamp = None;
        match (opened, &renamed.answer) {
            (Some(Ok(view)), _) => {
                let Reply { source, answer, .. } = *view;
                core.attrs.learn(&answer.attr, source, self.now());
                let held = self.table.add(core, session, answer, source.index);
                stamp = self.fresh_handle(held).ok().and(source.stamp);
            }
            (Some(Err(_)), Changed::Renamed { attr, .. }) => {
                (self.table).add_acquired(core, session, (attr, None), renamed.source.index);
                self.table.let_go(attr.inode);
            }
            _ => {}
        }
        Ok((renamed, stamp))
    }

    /// Returns the right to open the file that a rename probably claims.
    fn claimed_by(&self, change: &Change) -> Option<Opening> {
        let Change::Rename {
            parent,
            name,
            new_parent,
            mode: RenameMode::Replace | RenameMode::NoReplace,
            ..
        } = change
        else {
            return None;
        };
        let attr = self.last_known(self.last_named(*parent, name)?)?;
        let is_claim = (attr.kind, attr.links) == (FileKind::File, 1)
            && attr.size <= u64::from(INLINE_BYTES_MAX)
            && [parent, new_parent]
                .iter()
                .any(|one| self.try_getattr(**one).is_none())
            && !self.core.master.backlog.is_pending();
        is_claim.then(|| self.table.try_begin_attempt(attr.inode))?
    }
}
