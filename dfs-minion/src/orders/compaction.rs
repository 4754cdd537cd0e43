//! Block compaction: copies ranges of sealed blocks into a new block.
//!
//! The master specifies the ranges and their order. The minion reads each source in order of offset, from
//! its own disks or from other minions. It merges the pieces that are adjacent in a file, and appends them
//! down a chain like a writer. Each step fails on silence, so a slow disk only delays the work.

use super::copy::{self, DISK_SILENCE, Sources};
use crate::{
    append::Appender,
    cold::Blocks,
    store::{READ_BYTES_MAX, Work},
};
use bytes::BytesMut;
use dfs_proto::{
    block::{Capability, Piece},
    checksum::Crc32c,
    error::BlockError,
    extent::{BLOCK_BYTES_MAX, PIECE_BYTES},
    id::{BlockId, MinionId, SessionId},
    minion::{BlockRange, BlockSources},
    payload::Payload,
    service::Append,
};
use tokio::time::{Instant, timeout};

/// Target payload bytes per append.
const BATCH_BYTES: usize = 1 << 20;

/// Maximum pieces per append.
const BATCH_PIECES: usize = 1024;

/// Timeout of one append.
const APPEND_MS: u32 = 10_000;

/// One read spans the gaps below this length. No punched hole is so short.
const GAP_BYTES: u32 = 32 << 10;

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
    let (mut wanted, mut length) = (Vec::new(), 0_u32);
    for source in sources {
        let end = source.end.checked_sub(source.start);
        let end = end.and_then(|len| len.checked_add(length));
        let end = end.filter(|end| *end <= BLOCK_BYTES_MAX);
        wanted.push((*source, length));
        length = end.ok_or_else(|| BlockError::Malformed("the ranges fit no block".to_owned()))?;
    }
    wanted.sort_unstable();
    let mut content = Content {
        bytes: vec![0; length as usize],
        parts: Vec::new(),
    };
    for of_block in wanted.chunk_by(|one, next| one.0.block == next.0.block) {
        let mut reader = Reader {
            blocks,
            appender,
            others: None,
        };
        let is_near = |one: &Wanted, next: &Wanted| {
            (one.0.end..one.0.end.saturating_add(GAP_BYTES)).contains(&next.0.start)
        };
        for span in of_block.chunk_by(is_near) {
            content.fill(&mut reader, span).await?;
        }
    }
    content.parts.sort_unstable_by_key(|part| part.block_offset);
    let mut batch = Batch::default();
    for part in &content.parts {
        batch.take(
            part,
            &content.bytes[part.block_offset as usize..][..part.len as usize],
        );
        if batch.bytes >= BATCH_BYTES || batch.pieces.len() >= BATCH_PIECES {
            batch.send(appender, target).await?;
        }
    }
    batch.send(appender, target).await
}

/// A source range, and its offset in the new block.
type Wanted = (BlockRange, u32);

/// The bytes of the new block, and the trimmed source pieces at their new offsets.
struct Content {
    bytes: Vec<u8>,
    parts: Vec<Piece>,
}

impl Content {
    /// Reads ascending, disjoint ranges of one block, and the gaps between them.
    async fn fill(&mut self, reader: &mut Reader<'_>, span: &[Wanted]) -> Result<(), BlockError> {
        let (mut rest, mut at, mut most) = (span, 0, READ_BYTES_MAX);
        while let (Some((first, _)), Some((last, _))) = (rest.first(), rest.last()) {
            let start = first.start.max(at);
            let end = last.end.min(start.saturating_add(most));
            let (pieces, mut bytes) = match reader
                .read(BlockRange {
                    start,
                    end,
                    ..*first
                })
                .await
            {
                // Each holder may lack another piece, or tiny pieces may not fit one reply.
                Err(BlockError::Damaged { .. }) if end - start > 1 => {
                    most = (end - start) / 8 + 1;
                    continue;
                }
                read => read?,
            };
            most = READ_BYTES_MAX.min(most * 2);
            for piece in pieces {
                let payload = bytes.split_to(piece.len as usize);
                at = piece.block_end();
                for wanted in rest.iter().take_while(|(range, _)| range.start < at) {
                    self.place(wanted, &piece, &payload);
                }
                rest = &rest[rest.partition_point(|(range, _)| range.end <= at)..];
            }
        }
        Ok(())
    }

    /// Stores the part of a piece that lies in a range.
    fn place(&mut self, (range, at): &Wanted, piece: &Piece, payload: &[u8]) {
        let start = range.start.max(piece.block_offset);
        let (from, len) = (
            start - piece.block_offset,
            range.end.min(piece.block_end()) - start,
        );
        let block_offset = at + (start - range.start);
        self.bytes[block_offset as usize..][..len as usize]
            .copy_from_slice(&payload[from as usize..][..len as usize]);
        self.parts.push(Piece {
            block_offset,
            len,
            // The file offset is the writer's unverified claim, stored only for diagnostics.
            file_offset: piece.file_offset.saturating_add(from.into()),
            ..*piece
        });
    }
}

/// Reads one block: here until that fails, and then from its other holders.
struct Reader<'a> {
    blocks: &'a Blocks,
    appender: &'a Appender,
    others: Option<Sources<'a>>,
}

impl Reader<'_> {
    /// Returns verified, contiguous pieces, the first of which has the range's first byte.
    async fn read(&mut self, range: BlockRange) -> Result<copy::Pieces, BlockError> {
        let BlockRange { block, start, end } = range;
        let pace = &self.appender.store.pace;
        let others = match &mut self.others {
            Some(others) => others,
            None => {
                let local = self
                    .blocks
                    .read(Some(Work::Move), block, (start, end), None);
                let error = match timeout(DISK_SILENCE, local).await {
                    Ok(Ok(read)) => return Ok((read.pieces, read.bytes.joined())),
                    Ok(Err(error)) => error,
                    Err(_) => BlockError::Unavailable("the disk does not answer".to_owned()),
                };
                let BlockSources {
                    minions,
                    capability,
                    ..
                } = self.blocks.links.sources(block).await?.ok_or(error)?;
                (self.others).insert(Sources::new(self.appender, block, capability, &minions))
            }
        };
        let began = Instant::now();
        let read = others.read_around(start, end).await;
        pace.rest(began.elapsed()).await;
        if matches!(read, Err(BlockError::Damaged { .. })) {
            // The own replica may have what the others lack.
            self.others = None;
        }
        read
    }
}

/// Pieces that are not sent yet.
#[derive(Default)]
struct Batch {
    sent: u32,
    pieces: Vec<(Piece, BytesMut)>,
    bytes: usize,
}

impl Batch {
    /// Adds the piece `of` with its bytes.
    fn take(&mut self, of: &Piece, mut part: &[u8]) {
        let mut file_offset = of.file_offset;
        self.bytes += part.len();
        if let Some((last, bytes)) = self.pieces.last_mut()
            && last.inode == of.inode
            && last.file_offset.checked_add(bytes.len() as u64) == Some(file_offset)
        {
            let room = (PIECE_BYTES as usize).saturating_sub(bytes.len());
            let joined;
            (joined, part) = part.split_at(room.min(part.len()));
            bytes.extend_from_slice(joined);
            file_offset = file_offset.saturating_add(joined.len() as u64);
        }
        if !part.is_empty() {
            let piece = Piece { file_offset, ..*of };
            self.pieces.push((piece, BytesMut::from(part)));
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
        let pace = &appender.store.pace;
        pace.turn(2 * bytes.len()).await;
        pace.share_link(bytes.len()).await;
        let append = Append {
            capability: target.capability.clone(),
            session: target.session,
            block: target.block,
            pieces,
            bytes: Payload(bytes.freeze()),
            chain: target.chain.to_vec(),
            // Beside programs, the time of the step must be the disks'.
            sync: pace.is_shared(),
            timeout_ms: APPEND_MS,
        };
        let began = Instant::now();
        appender.append(append).await?;
        pace.rest(began.elapsed()).await;
        Ok(())
    }
}
