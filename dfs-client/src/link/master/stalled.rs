//! Orders a change of names or attributes beside the backlog, so that it sets no entry aside (W3).
//!
//! The change follows the entries that it concerns. Only a removal goes first if they are stalled, because
//! they may need its space.

use super::Master;
use crate::{error::Error, outbox::modified_by};
use dfs_proto::{
    attr::{Attr, FileKind},
    change::Change,
    id::InodeId,
    name::Name,
    service::MasterClient,
};
use futures::future::BoxFuture;
use tokio::{sync::MutexGuard, time::timeout};

/// Holds up the delivery during a removal. Has the inodes as they were before it.
type Passage<'a> = (MutexGuard<'a, ()>, Vec<Attr>);

impl Master {
    /// The attributes of an inode, without unapplied changes.
    pub(crate) async fn applied_attr(&self, inode: InodeId) -> Result<Attr, Error> {
        let getattr = |client: MasterClient, context, session| async move {
            client.getattr(context, session, inode).await
        };
        Ok(self.ask("attributes", None, getattr).await?.answer)
    }

    /// The inode under a name, without unapplied changes.
    pub(crate) async fn applied_entry(
        &self,
        parent: InodeId,
        name: &Name,
    ) -> Result<Option<Attr>, Error> {
        let lookup = |client: MasterClient, context, session| async move {
            client.lookup(context, session, parent, name.clone()).await
        };
        Ok(self.ask("a lookup", None, lookup).await?.answer)
    }

    /// Waits until a change may be sent. The future is boxed, because its queries may open a session.
    pub(super) fn follow_with<'a>(
        &'a self,
        change: &'a Change,
    ) -> BoxFuture<'a, Result<Option<Passage<'a>>, Error>> {
        Box::pin(async move {
            if let Change::Unlink { parent, name }
            | Change::Rmdir { parent, name }
            | Change::Remove { parent, name, .. } = change
            {
                return self.pass(*parent, name).await;
            }
            self.follow_backlog(&modified_by(change)).await?;
            for attr in self.moved_by(change).await? {
                self.wait_for_backlog(self.backlog.until(|backlog| !backlog.is_interrupted()))
                    .await?;
                self.follow_backlog(&[attr.inode]).await?;
                if attr.kind == FileKind::Directory && self.backlog.may_lie_below(attr.inode) {
                    self.follow_backlog(&Vec::from_iter(self.backlog.blocked()))
                        .await?;
                }
            }
            Ok(None)
        })
    }

    /// The inodes whose place or rights a change alters, if there is a backlog.
    async fn moved_by(&self, change: &Change) -> Result<Vec<Attr>, Error> {
        let mut moved = Vec::new();
        match change {
            _ if !self.backlog.is_pending() => {}
            Change::Rename { .. } => {
                for (parent, name) in change.names() {
                    moved.extend(self.applied_entry(parent, name).await?);
                }
            }
            Change::SetAttr { set, .. } if set.mode.is_none() && set.uid.or(set.gid).is_none() => {}
            Change::SetAttr { inode, .. }
            | Change::SetXattr { inode, .. }
            | Change::RemoveXattr { inode, .. } => moved.push(self.applied_attr(*inode).await?),
            _ => {}
        }
        Ok(moved)
    }

    async fn pass(&self, parent: InodeId, name: &Name) -> Result<Option<Passage<'_>>, Error> {
        self.follow_unless_shown(parent, Some(name)).await?;
        if !self.backlog.is_pending() {
            return Ok(None);
        }
        let Some(target) = self.applied_entry(parent, name).await? else {
            return Ok(None);
        };
        self.follow_unless_shown(target.inode, None).await?;
        // The entries may need the directory, or give the file another name.
        if target.kind == FileKind::Directory || self.backlog.moves(target.inode) {
            self.follow_backlog(&[target.inode]).await?;
        }
        if !self.backlog.affects(parent) && !self.backlog.affects(target.inode) {
            return Ok(None);
        }
        let after = self.settings.operation_timeout;
        let Ok(sending) = timeout(after, self.backlog.sending.lock()).await else {
            return Err(self.timed_out("a removal", after, "late changes are on their way"));
        };
        let mut before = vec![self.applied_attr(parent).await?];
        before.extend(self.applied_entry(parent, name).await?);
        Ok(Some((sending, before)))
    }
}
