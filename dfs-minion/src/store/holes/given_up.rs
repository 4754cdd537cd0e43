//! Reports a block's punched ranges to minions that copy it.

use crate::store::{block::Phase, catalog::Store};
use dfs_proto::{error::BlockError, id::BlockId, service::GivenUp};
use std::sync::Arc;

impl Store {
    /// Returns the punched ranges of a sealed block.
    pub(crate) async fn given_up(self: &Arc<Self>, id: BlockId) -> Result<GivenUp, BlockError> {
        let block = self.block(id).ok_or(BlockError::NotHere(id))?;
        block.in_service()?;
        self.confirm(&block).await?;
        let state = block.state.lock();
        match state.phase {
            Phase::Gone => Err(BlockError::NotHere(id)),
            Phase::Open | Phase::Closed => Err(BlockError::Short {
                block: id,
                length: state.length,
            }),
            Phase::Sealed => Ok(state.holes.as_deref().map_or_else(GivenUp::default, |h| {
                let (count, ranges) = (h.count, h.ranges.clone());
                GivenUp { count, ranges }
            })),
        }
    }
}
