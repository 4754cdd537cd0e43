//! Reads from another minion for background work, and measures the link with each reply.

use crate::pace::Pace;
use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::BlockId,
    service::{BlockBytes, MinionClient},
    wire::within,
};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::time::Instant;

/// Reads the whole pieces that cover a range.
pub(crate) async fn fetch(
    pace: &Pace,
    client: MinionClient,
    limit: Duration,
    capability: Capability,
    block: BlockId,
    (start, end): (u32, u32),
) -> Result<Result<BlockBytes, BlockError>, RpcError> {
    let (began, context) = (Instant::now(), within(limit));
    let reply = client.read_in_background(context, capability, block, start, end);
    Ok(reply.await?.map(|reply| {
        if reply.is_busy {
            pace.note_busy_source();
        }
        let took = began.elapsed().saturating_sub(reply.took);
        pace.note_transfer(reply.read.bytes.len(), took);
        reply.read
    }))
}
