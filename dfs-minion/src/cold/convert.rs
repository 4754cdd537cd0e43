//! The steps of a conversion on a minion: encoding, verification, and the description of a stray shard.

use super::{
    blocks::Blocks,
    codec::{self, Packer, Pieces},
    manifest::{Manifest, TAIL_BYTES_MAX},
    stripe::{Patience, Stripe},
};
use crate::store::{READ_BYTES_MAX, Work};
use bytes::Bytes;
use dfs_host::threads;
use dfs_proto::{
    checksum::Crc32c,
    cold::{StripeId, StripeNews, StripeShape},
    error::BlockError,
    id::BlockId,
    minion::Coding,
};
use futures::future::try_join_all;
use std::{collections::BTreeMap, io};

/// The bytes of each shard that a verification compares at once.
const COMPARED_BYTES: u32 = 256 << 10;

async fn compute<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BlockError> {
    let done = threads::blocking(work).await.flatten();
    done.map_err(|error| BlockError::Unavailable(format!("the codec has failed: {error}")))
}

/// Reads the live pieces of a block in their order, as background work.
struct Live<'a> {
    blocks: &'a Blocks,
    coding: &'a Coding,
    /// The source's own holes.
    gone: Vec<(u32, u32)>,
    at: u32,
}

impl<'a> Live<'a> {
    async fn of(blocks: &'a Blocks, coding: &'a Coding) -> Result<Live<'a>, BlockError> {
        let gone = blocks.given_up(coding.block).await?.ranges;
        Ok(Live {
            blocks,
            coding,
            gone,
            at: 0,
        })
    }

    async fn next(&mut self) -> Result<Option<Pieces>, BlockError> {
        let Coding {
            block,
            length,
            holes,
        } = self.coding;
        let mut next = self.gone.partition_point(|(_, end)| *end <= self.at);
        while let Some(&(start, end)) = self.gone.get(next)
            && start <= self.at
        {
            (self.at, next) = (end, next + 1);
        }
        if self.at >= *length {
            return Ok(None);
        }
        let end = self
            .gone
            .get(next)
            .map_or(*length, |(start, _)| *start)
            .min(self.at + READ_BYTES_MAX)
            .min(*length);
        self.blocks
            .links
            .store
            .pace
            .turn((end - self.at) as usize)
            .await;
        let read = self
            .blocks
            .read(Some(Work::Conversion), *block, (self.at, end), None)
            .await?;
        self.at = read.pieces.last().map_or(end, |last| last.block_end());
        let is_dead = |start: u32, end: u32| {
            let hole = holes.get(holes.partition_point(|(_, until)| *until < end));
            hole.is_some_and(|(from, _)| *from <= start)
        };
        let pieces = read.pieces.into_iter().zip(read.bytes.0);
        Ok(Some(
            pieces
                .filter(|(piece, _)| !is_dead(piece.block_offset, piece.block_end()))
                .collect(),
        ))
    }
}

/// Builds a stripe in memory, offers its shards, and reports its outline.
pub(crate) async fn encode(
    blocks: &Blocks,
    (stripe, shape): (StripeId, StripeShape),
    coding: &Coding,
) -> Result<(), BlockError> {
    blocks.links.offer(None);
    let (mut live, own) = (Live::of(blocks, coding).await?, coding.clone());
    let mut packer = compute(move || Packer::new(own)).await?;
    while let Some(pieces) = live.next().await? {
        packer = compute(move || packer.take(&pieces).map(|()| packer)).await?;
    }
    let built = compute(move || packer.finish(stripe, shape)).await?;
    let outline = built.manifest.outline;
    blocks.links.offer(Some(built));
    blocks.links.send(StripeNews::Encoded(outline)).await
}

/// Reads all shards from their holders, and reports whether they restore this minion's form of the block (C2).
pub(crate) async fn verify(
    blocks: &Blocks,
    id: StripeId,
    coding: &Coding,
) -> Result<(), BlockError> {
    let stripe = Stripe::open(&blocks.links, id.whole(), Patience::REPAIR).await?;
    let is_right = is_consistent(&stripe, &blocks.links.store.pace).await?
        && equals(&stripe, Live::of(blocks, coding).await?).await?;
    blocks.links.send(StripeNews::Verified(id, is_right)).await
}

/// Whether all shards have their checksums and belong to one code.
async fn is_consistent(stripe: &Stripe, pace: &crate::pace::Pace) -> Result<bool, BlockError> {
    let (shape, body_bytes) = (
        stripe.manifest.outline.shape,
        stripe.manifest.outline.body_bytes,
    );
    let mut sums = vec![Crc32c::of(&[]); shape.shards().into()];
    for start in (0..body_bytes).step_by(COMPARED_BYTES as usize) {
        let end = body_bytes.min(start + COMPARED_BYTES);
        pace.turn((end - start) as usize).await;
        let parts =
            try_join_all((0..shape.shards()).map(|index| stripe.stored(index, (start, end))))
                .await?;
        for (sum, part) in sums.iter_mut().zip(&parts) {
            *sum = sum.then(Crc32c::of(part), part.len() as u64);
        }
        if !compute(move || is_one_code(shape, &parts)).await? {
            return Ok(false);
        }
    }
    Ok(sums == stripe.manifest.sums)
}

/// Whether the parity is that of the data, and the last shards alone restore the first one.
pub(super) fn is_one_code(shape: StripeShape, parts: &[Bytes]) -> io::Result<bool> {
    let (data, parity) = parts.split_at(shape.data.into());
    let last = BTreeMap::from_iter(
        (0..shape.shards())
            .zip(parts.iter().cloned())
            .skip(shape.parity.into()),
    );
    Ok(codec::parity(shape, data)? == parity && codec::restore(shape, 0, &last)? == parts[0])
}

/// Whether a reader of the stripe gets each live piece of its source. A second read of the shards saves
/// their memory.
async fn equals(stripe: &Stripe, mut live: Live<'_>) -> Result<bool, BlockError> {
    let outline = stripe.manifest.outline;
    if (outline.block, outline.length) != (live.coding.block, live.coding.length) {
        return Ok(false);
    }
    while let Some(pieces) = live.next().await? {
        let runs = Vec::from_iter(
            pieces.chunk_by(|(one, _), (next, _)| one.block_end() == next.block_offset),
        );
        for run in runs {
            match stripe
                .read(run[0].0.block_offset, run[run.len() - 1].0.block_end())
                .await
            {
                Ok(found) if found == run => {}
                Ok(_) | Err(BlockError::Gone(_) | BlockError::Damaged { .. }) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(true)
}

/// Reports the manifest of a local shard (C6).
pub(crate) async fn describe(blocks: &Blocks, shard: BlockId) -> Result<(), BlockError> {
    let store = &blocks.links.store;
    let Some(length) = store.replica(shard).map(|replica| replica.length) else {
        return Ok(());
    };
    let mut manifest = None;
    // A damaged piece of the body must not hide the manifest.
    for bytes in std::iter::successors(Some(TAIL_BYTES_MAX), |bytes| {
        (*bytes > 1).then_some(bytes / 2)
    }) {
        match store
            .read(shard, length.saturating_sub(bytes), length, None)
            .await
        {
            Ok(read) => manifest = Manifest::decode(&read.bytes.joined()),
            Err(BlockError::Damaged { .. } | BlockError::Malformed(_)) => continue,
            Err(error) => return Err(error),
        }
        break;
    }
    let outline = manifest
        .map(|manifest| manifest.outline)
        .filter(|outline| outline.shard_bytes == length);
    blocks
        .links
        .send(StripeNews::Described(shard, outline))
        .await?;
    // The master has ignored the damage of a shard that it did not know.
    store.requeue_changed(
        store
            .replica(shard)
            .filter(|replica| replica.damaged)
            .map(|_| shard),
    );
    Ok(())
}
