//! Collects the unsent changes of a tree, for a walk of the tables that takes no leases.

use super::{leases::NO_SESSION, state::Sessions};
use dfs_meta::{
    history::index,
    reader::Reader,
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
