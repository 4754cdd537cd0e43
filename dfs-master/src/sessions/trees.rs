//! Collects the unsent changes of a tree, for a walk of the tables that takes no leases, or for a new owner.

use super::{leases::NO_SESSION, state::Sessions};
use dfs_meta::{
    quota::account,
    reader::Reader,
    snapshots::index,
    tables::{ancestors::ancestors, rows::InodeRow, txn::Rows},
};
use dfs_proto::{
    attr::FileKind,
    error::FsError,
    id::{InodeId, SessionId},
};
use std::{collections::BTreeSet, ops::ControlFlow};

impl Sessions {
    /// Like [`Sessions::drain_patiently`], and also waits for the buffered writes to the open files at
    /// or below the inode that `top` finds.
    pub(crate) async fn drain_tree(
        &self,
        top: impl FnOnce(&Reader) -> InodeId + Send + 'static,
    ) -> Result<Vec<SessionId>, FsError> {
        let undrained = self.drain_patiently().await?;
        let written = BTreeSet::from_iter(self.leases.lock().all_written());
        let skipped = undrained.clone();
        let inside = self.scan(move |reader| {
            let (top, view, mut inside) = (top(reader), reader.view_tables(), Vec::new());
            for (inode, writer) in written {
                if !skipped.contains(&writer) && may_be_inside(&view, inode, top)? {
                    inside.push(inode);
                }
            }
            Ok(inside)
        });
        self.share(NO_SESSION, &inside.await?).await;
        Ok(undrained)
    }

    /// Makes all sessions but one commit and return their write leases below the quota of a directory.
    pub(crate) async fn share_quota(&self, spared: SessionId, top: InodeId) -> Result<(), FsError> {
        self.all_are_confirmed_beside(spared).await;
        // The deferred changes of a directory bring new inodes with leases of their own.
        for _ in 0..2 {
            let written = BTreeSet::from_iter(self.leases.lock().all_written());
            let inside = self.scan(move |reader| {
                let (view, mut inside) = (reader.view_tables(), Vec::new());
                for (inode, _) in written.into_iter().filter(|(_, writer)| *writer != spared) {
                    let quota = view.row::<InodeRow>(inode)?.and_then(|row| row.quota);
                    inside.extend(account::is_within(&view, quota, top)?.then_some(inode));
                }
                Ok(inside)
            });
            self.share(spared, &inside.await?).await;
        }
        Ok(())
    }
}

/// Whether an inode is a file that may have a name below `top`.
fn may_be_inside(read: &impl Rows, inode: InodeId, top: InodeId) -> Result<bool, FsError> {
    let row = read.row::<InodeRow>(inode)?;
    let Some(row) = row.filter(|row| row.kind == FileKind::File && row.links > 0) else {
        return Ok(false);
    };
    let Some((parent, _)) = index::name_of(read, inode)?.filter(|_| row.links == 1 && inode != top)
    else {
        return Ok(true);
    };
    let found = ancestors(read, parent, |at| {
        Ok(if at == top {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    });
    Ok(found?.is_some())
}
