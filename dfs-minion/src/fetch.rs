//! Reads from another minion for background work, and measures the link with each reply.

use crate::pace::Pace;
use dfs_proto::{
    block::Capability,
    error::BlockError,
    id::BlockId,
    service::{BlockBytes, MinionClient},
    wire::{DISKS_REVISION, Revised, within},
};
use std::time::Duration;
use tarpc::client::RpcError;
use tokio::time::Instant;

/// Reads the whole pieces that cover a range. An earlier build serves the call like a program's.
pub(crate) async fn fetch(
    pace: &Pace,
    Revised { client, revision }: Revised<MinionClient>,
    limit: Duration,
    capability: Capability,
    block: BlockId,
    (start, end): (u32, u32),
) -> Result<Result<BlockBytes, BlockError>, RpcError> {
    let (began, context) = (Instant::now(), within(limit));
    let measured = |read: BlockBytes, source_time: Duration| {
        pace.note_transfer(
            read.bytes.len(),
            began.elapsed().saturating_sub(source_time),
        );
        read
    };
    if revision < DISKS_REVISION {
        let read = client.read(context, capability, block, start, end).await?;
        return Ok(read.map(|read| measured(read, Duration::ZERO)));
    }
    let reply = client.read_in_background(context, capability, block, start, end);
    Ok(reply.await?.map(|reply| {
        if reply.is_busy {
            pace.note_busy_source();
        }
        measured(reply.read, reply.took)
    }))
}
