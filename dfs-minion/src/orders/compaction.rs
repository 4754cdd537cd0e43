//! Block compaction: copies the live ranges of fragmented blocks into a new block.
//!
//! The master specifies the ranges and their order; this minion has each block or a shard of it. The minion verifies and trims
//! the pieces, and merges those that are adjacent in a file. It appends them down a chain like a
//! writer, throttled in favor of client I/O.

use crate::{
    append::Appender,
    cold::Blocks,
    store::{READ_BYTES_MAX, Work},
};
use bytes::{Bytes, BytesMut};
use dfs_proto::{
    block::{Capability, Piece},
    checksum::Crc32c,
    error::BlockError,
    extent::PIECE_BYTES,
    id::{BlockId, MinionId, SessionId},
    minion::BlockRange,
    payload::Payload,
    service::Append,
};

/// Target payload bytes per append.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum pieces per append.
const BATCH_PIECES: usize = 1024;

/// Timeout of one append.
const APPEND_MS: u32 = 10_000;

/// The new block.
pub(crate) struct Target<'a> {
    pub(crate) block: BlockId,
    /// The session that owns the block.
    pub(crate) session: SessionId,
    /// The other minions that receive a replica.
    pub(crate) chain: &'a [(MinionId, Vec<String>)],
    /// The authorization to write to them.
    pub(crate) capability: &'a Capability,
}

/// Copies `sources` into the target. The seal that follows syncs it on every minion.
pub(crate) async fn compaction(
    blocks: &Blocks,
    appender: &Appender,
    target: &Target<'_>,
    sources: &[BlockRange],
) -> Result<(), BlockError> {
    let mut batch = Batch::default();
    for source in sources {
        let mut at = source.start;
        while at < source.end {
            let upto = source.end.min(at + READ_BYTES_MAX);
            let read = blocks
                .read(Some(Work::Move), source.block, (at, upto), None)
                .await?;
            for (piece, bytes) in read.pieces.iter().zip(&read.bytes.0) {
                let from = at.max(piece.block_offset) - piece.block_offset;
                let to = upto.min(piece.block_end()) - piece.block_offset;
                let part = bytes.slice(from as usize..to as usize);
                batch.take(piece, from, part);
                if batch.bytes >= BATCH_BYTES || batch.pieces.len() >= BATCH_PIECES {
                    appender.store.pace.turn(2 * batch.bytes).await;
                    appender.store.pace.share_link(batch.bytes).await;
                    batch.send(appender, target).await?;
                }
            }
            at = upto;
        }
    }
    batch.send(appender, target).await
}

/// Pieces that are not sent yet.
#[derive(Default)]
struct Batch {
    sent: u32,
    pieces: Vec<(Piece, BytesMut)>,
    bytes: usize,
}

impl Batch {
    /// Adds `part`, which starts at byte `from` of the piece `of`.
    fn take(&mut self, of: &Piece, from: u32, mut part: Bytes) {
        // The file offset is the writer's unverified claim, stored only for diagnostics.
        let mut file_offset = of.file_offset.saturating_add(u64::from(from));
        self.bytes += part.len();
        if let Some((last, bytes)) = self.pieces.last_mut()
            && last.inode == of.inode
            && last.file_offset.checked_add(bytes.len() as u64) == Some(file_offset)
        {
            let room = (PIECE_BYTES as usize).saturating_sub(bytes.len());
            let joined = part.split_to(room.min(part.len()));
            bytes.extend_from_slice(&joined);
            file_offset = file_offset.saturating_add(joined.len() as u64);
        }
        if !part.is_empty() {
            let piece = Piece { file_offset, ..*of };
            self.pieces.push((piece, BytesMut::from(&part[..])));
        }
    }

    async fn send(&mut self, appender: &Appender, target: &Target<'_>) -> Result<(), BlockError> {
        let mut bytes = BytesMut::with_capacity(std::mem::take(&mut self.bytes));
        let mut pieces = Vec::with_capacity(self.pieces.len());
        for (n, (piece, payload)) in (u64::from(self.sent)..).zip(self.pieces.drain(..)) {
            let len = u32::try_from(payload.len()).expect("at most a piece");
            pieces.push(Piece {
                block_offset: self.sent,
                len,
                crc: Crc32c::of(&payload),
                sequence: n,
                ..piece
            });
            self.sent += len;
            bytes.extend_from_slice(&payload);
        }
        if pieces.is_empty() {
            return Ok(());
        }
        let append = Append {
            capability: target.capability.clone(),
            session: target.session,
            block: target.block,
            pieces,
            bytes: Payload(bytes.freeze()),
            chain: target.chain.to_vec(),
            sync: false,
            timeout_ms: APPEND_MS,
        };
        appender.append(append).await.map(drop)
    }
}
