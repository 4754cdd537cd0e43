//! Routes an append to its block, and creates a new block on the chosen disk.

use super::{
    block::Block,
    catalog::Store,
    choice::Destination,
    write::{Accepted, bounds},
};
use bytes::Bytes;
use dfs_proto::{
    block::Piece,
    error::BlockError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, SessionId},
};
use std::sync::Arc;

/// The writer of a block with less room than this is about to begin another.
const STREAM_END_BYTES: u32 = 1 << 20;

impl Store {
    /// Accepts an append at the end of its block. An append at offset 0 creates the block.
    pub(crate) fn accept(
        &self,
        id: BlockId,
        session: SessionId,
        pieces: &[Piece],
        bytes: &Bytes,
        sync: bool,
    ) -> Result<(Arc<Block>, Accepted), BlockError> {
        let header = self.header(id, session)?;
        let block = match self.block(id).filter(|block| !block.is_gone()) {
            Some(block) => block,
            None => {
                if bounds(pieces).0 > 0 {
                    self.require_started()?;
                }
                self.make(id, session)?
            }
        };
        let continues = bounds(pieces).1 <= BLOCK_BYTES_MAX - STREAM_END_BYTES;
        block.drive.load.note_stream(id, continues);
        block
            .drive
            .load
            .note_served(bounds(pieces).1.saturating_sub(bounds(pieces).0));
        let accepted = block.accept(session, &header, pieces, bytes, sync);
        Ok((Arc::clone(&block), accepted?))
    }

    fn make(&self, id: BlockId, session: SessionId) -> Result<Arc<Block>, BlockError> {
        if self.refused.lock().contains(&id) {
            return Err(BlockError::Fenced(session));
        }
        let drive = self.choose((id, BLOCK_BYTES_MAX), Destination::Fast, |drive| {
            drive.load.note_stream(id, true);
            drive
        })?;
        let fresh = Arc::new(Block::unmade(id, drive, session));
        let mut blocks = self.blocks.write();
        let block = blocks.entry(id).or_insert_with(|| Arc::clone(&fresh));
        if block.is_gone() {
            *block = fresh;
        }
        Ok(Arc::clone(block))
    }
}
