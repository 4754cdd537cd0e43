//! Brings the rows of blocks into memory, before the runtime thread reads them and decides (M21).

use super::state::{PAGE, Repair};
use crate::paged;
use dfs_meta::{
    cold::{Form, form, forms},
    reader::{BlockState, Reader},
    tables::{rows::StripeRow, txn::Rows},
};
use dfs_proto::{error::FsError, id::BlockId};

impl Repair {
    /// Preloads the forms of blocks or shards.
    pub(crate) async fn preload(&self, blocks: Vec<BlockId>) {
        if !blocks.is_empty() {
            let read =
                move |reader: &Reader| blocks.iter().try_for_each(|block| load(reader, *block));
            paged::preload(&self.reader, read).await;
        }
    }

    /// The next page of all blocks. It may be outdated.
    pub(crate) async fn forms_after(&self, after: BlockId) -> Result<Vec<Form>, FsError> {
        paged::query(&self.reader, move |reader| {
            Ok(forms(&reader.view_tables(), after, PAGE)?)
        })
        .await
    }

    /// Whether any file references a block. The answer may be outdated.
    pub(crate) async fn is_used(&self, block: BlockId) -> Result<bool, FsError> {
        paged::query(&self.reader, move |reader| reader.is_used(block)).await
    }
}

/// Reads the form of a block or shard, and the references that would prevent its deletion.
fn load(reader: &Reader, mut block: BlockId) -> Result<(), FsError> {
    let view = reader.view_tables();
    if let Some((id, _)) = block.as_shard() {
        block = view
            .row::<StripeRow>(id)?
            .map_or(block, |stripe| stripe.outline.block);
    }
    if form(&view, block)?.is_none_or(|form| form.row.state == BlockState::Collecting) {
        reader.is_used(block)?;
    }
    Ok(())
}
