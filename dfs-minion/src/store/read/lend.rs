//! Opens a block file for a client on this machine.

use crate::store::{
    block::Block,
    catalog::{Store, on_drive},
};
use dfs_host::loan::Loan;
use dfs_proto::id::{BlockId, FilesystemId};
use std::{sync::Arc, time::Duration};

/// A client reads a borrowed file unseen for this long, and then asks again.
const LOAN_TERM: Duration = Duration::from_secs(5);

impl Store {
    /// Returns the block's file with its current pieces, unless the replica is absent or damaged.
    pub(crate) async fn lend(
        self: &Arc<Self>,
        filesystem: FilesystemId,
        id: BlockId,
    ) -> Option<Loan> {
        let block = self.block(id).filter(|block| !block.is_damaged())?;
        block.in_service().ok()?;
        if self.filesystem.get() != Some(&filesystem) {
            return None;
        }
        let (store, drive) = (Arc::clone(self), Arc::clone(&block.drive));
        let open = move || store.open_loan(&block);
        on_drive(&drive, id, open).await.ok()?
    }

    fn open_loan(&self, block: &Block) -> Option<Loan> {
        self.confirm_blocking(block)
            .ok()
            .filter(|()| !block.is_damaged())?;
        self.note_read(block.id);
        block.drive.load.note_use(LOAN_TERM);
        let of_tail = block
            .state
            .lock()
            .tail
            .as_ref()
            .map(|tail| tail.index.clone());
        let index = of_tail.or_else(|| {
            let opened = self.opened.get(block);
            Some(
                opened
                    .or_else(|| self.open_sealed(block).ok())?
                    .index
                    .clone(),
            )
        })?;
        let file = block.drive.disk.open_to_lend(&block.file_name()).ok()?;
        Loan::new(block.id, file, index)
    }
}
