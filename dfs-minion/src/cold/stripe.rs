//! Reads one stripe: a range comes from its shard, or is decoded from the first replies of the others.

use super::{
    codec::{self, Pieces},
    links::{Links, RANGE_BYTES_MAX, pieces_of},
    manifest::{COLUMN_BYTES, Located, Manifest},
};
use crate::store::Work;
use bytes::Bytes;
use dfs_host::threads;
use dfs_proto::{
    block::Piece,
    checksum::Crc32c,
    cold::{ShardSource, StripePlan},
    error::BlockError,
    extent::PIECE_BYTES,
    id::{BlockId, MinionId},
};
use futures::{StreamExt, future::try_join_all, stream::FuturesUnordered};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::timeout;

/// So many compressed frames take less time than the change to a blocking thread.
const INLINE_FRAMES_MAX: usize = 2;

/// How long a read waits for a source, before it also asks others.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Patience(Duration);

impl Patience {
    /// For a program's read. The mount waits 3 s, which covers several silent minions in turn.
    pub(crate) const READER: Patience = Patience(Duration::from_millis(300));
    /// For a repair, whose decoding would add load to a busy cluster.
    pub(crate) const REPAIR: Patience = Patience(Duration::from_secs(3));

    /// The priority of such a read on the disks of its sources.
    fn work(self) -> Option<Work> {
        (self == Patience::REPAIR).then_some(Work::Repair)
    }
}

/// The bytes that a read is after.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Aim {
    /// The manifest, which every shard has.
    Tail,
    /// A part of a shard's body.
    Body(u8),
    /// The same, after the shard itself has delivered wrong bytes.
    Decoded(u8),
}

/// The sources of a stripe.
struct Sources {
    links: Arc<Links>,
    plan: StripePlan,
    patience: Patience,
    /// Whether a source has failed, so that the plan may be outdated.
    is_doubted: AtomicBool,
}

/// A stripe whose manifest is known.
pub(crate) struct Stripe {
    sources: Sources,
    pub(super) manifest: Manifest,
}

impl Sources {
    /// Whether this shard has the bytes as they are.
    fn is_direct(&self, aim: Aim, index: u8) -> bool {
        aim == Aim::Tail || aim == Aim::Body(index) || self.plan.outline.shape.data == 1
    }

    fn ranked(&self, aim: Aim) -> Vec<&ShardSource> {
        let mut ranked = Vec::from_iter(
            self.plan
                .sources
                .iter()
                .filter(|one| aim != Aim::Decoded(one.index)),
        );
        ranked.sort_by_cached_key(|one| {
            let is_poor = one.is_doubtful || self.links.is_avoided(one.minion);
            (
                is_poor,
                !self.is_direct(aim, one.index),
                !self.links.is_own(one),
                one.index,
            )
        });
        ranked
    }

    async fn attempt(
        &self,
        source: &ShardSource,
        aim: Aim,
        range: (u32, u32),
    ) -> Result<Bytes, BlockError> {
        let outline = self.plan.outline;
        let block = outline.stripe.shard(source.index);
        let bytes = self
            .links
            .read(self.patience.work(), block, source, range)
            .await?;
        match aim != Aim::Tail
            || Manifest::decode(&bytes).is_some_and(|found| found.outline == outline)
        {
            true => Ok(bytes),
            false => Err(BlockError::Damaged {
                block,
                offset: range.0,
            }),
        }
    }

    /// Asks just enough sources, and more for each one that fails or is late. The error lists the failures.
    async fn gather(&self, aim: Aim, range: (u32, u32)) -> Result<Bytes, Vec<BlockError>> {
        let shape = self.plan.outline.shape;
        let (mut untried, mut attempts) = (self.ranked(aim).into_iter(), FuturesUnordered::new());
        let mut awaited: Vec<&ShardSource> = Vec::new();
        let (mut have, mut failures) = (BTreeMap::new(), Vec::new());
        loop {
            let suffices = |awaited: &[&ShardSource]| {
                let coming = BTreeSet::from_iter(
                    awaited
                        .iter()
                        .map(|one| one.index)
                        .chain(have.keys().copied()),
                );
                coming.len() >= shape.data.into()
                    || coming.iter().any(|index| self.is_direct(aim, *index))
            };
            while !suffices(&awaited)
                && let Some(source) = untried.next()
            {
                if self.patience.work().is_some()
                    && attempts.len() == awaited.len()
                    && !self.links.is_own(source)
                {
                    self.links
                        .store
                        .pace
                        .share_link((range.1 - range.0) as usize)
                        .await;
                }
                awaited.push(source);
                attempts.push(async move { (source, self.attempt(source, aim, range).await) });
            }
            let (source, read) = match timeout(self.patience.0, attempts.next()).await {
                Ok(Some(done)) => done,
                Ok(None) => return Err(failures),
                Err(_) => {
                    self.is_doubted.store(true, Ordering::Relaxed);
                    awaited
                        .drain(..)
                        .for_each(|late| self.links.avoid(late.minion));
                    continue;
                }
            };
            awaited.retain(|one| !std::ptr::eq(*one, source));
            match read {
                Ok(bytes) if self.is_direct(aim, source.index) => return Ok(bytes),
                Ok(bytes) => drop(have.insert(source.index, bytes)),
                Err(error) => {
                    self.is_doubted.store(true, Ordering::Relaxed);
                    failures.push(error);
                }
            }
            if let (true, Aim::Body(index) | Aim::Decoded(index)) =
                (have.len() == usize::from(shape.data), aim)
            {
                drop(attempts);
                self.is_doubted.store(true, Ordering::Relaxed);
                self.links.store.metrics.decoded_reads.inc();
                let restored = threads::blocking(move || codec::restore(shape, index, &have)).await;
                return restored
                    .flatten()
                    .map_err(|error| vec![BlockError::Unavailable(error.to_string())]);
            }
        }
    }

    /// Halves a range in which too many shards are damaged, because they may be so at different offsets.
    async fn range(&self, aim: Aim, (start, end): (u32, u32)) -> Result<Bytes, BlockError> {
        let failures = match self.gather(aim, (start, end)).await {
            Ok(bytes) => return Ok(bytes),
            Err(failures) => failures,
        };
        let middle = (start.midpoint(end) / PIECE_BYTES * PIECE_BYTES)
            .max((start + 1).next_multiple_of(PIECE_BYTES));
        let has_damage = failures
            .iter()
            .any(|one| matches!(one, BlockError::Damaged { .. }));
        if has_damage && middle < end && aim != Aim::Tail {
            let first = Box::pin(self.range(aim, (start, middle))).await?;
            let second = Box::pin(self.range(aim, (middle, end))).await?;
            return Ok([first, second].concat().into());
        }
        let is_lasting = |error: &BlockError| {
            matches!(
                error,
                BlockError::Damaged { .. } | BlockError::NotHere(_) | BlockError::Short { .. }
            )
        };
        Err(match failures.iter().find(|error| !is_lasting(error)) {
            Some(error) => BlockError::Unavailable(format!("too few shards answer: {error}")),
            None => BlockError::NotHere(self.plan.outline.block),
        })
    }
}

impl Stripe {
    /// Fetches the plan and the manifest of the stripe of a block or shard.
    pub(crate) async fn open(
        links: &Arc<Links>,
        subject: BlockId,
        patience: Patience,
    ) -> Result<Stripe, BlockError> {
        let plan = links.plan(subject).await?;
        let tail = (plan.outline.body_bytes, plan.outline.shard_bytes);
        let sources = Sources {
            links: Arc::clone(links),
            plan,
            patience,
            is_doubted: AtomicBool::new(false),
        };
        let manifest = Manifest::decode(&sources.range(Aim::Tail, tail).await?)
            .expect("the read has checked it");
        Ok(Stripe { sources, manifest })
    }

    pub(super) fn is_doubted(&self) -> bool {
        self.sources.is_doubted.load(Ordering::Relaxed)
    }

    /// The checksum that the encoder has recorded for a shard's payload (C4).
    pub(crate) fn sum(&self, index: u8) -> Option<Crc32c> {
        self.manifest.sum(index)
    }

    /// The block offset at which each data shard begins, with a holder that is not in doubt.
    pub(super) fn cuts(&self) -> Vec<(u32, MinionId)> {
        let cut = |frames: &[Located]| {
            let best = self
                .sources
                .ranked(Aim::Body(frames[0].shard))
                .first()?
                .minion;
            Some((frames[0].span.start, best))
        };
        self.manifest
            .frames
            .chunk_by(|one, next| one.shard == next.shard)
            .filter_map(cut)
            .collect()
    }

    /// A range of a shard's body from its first source, without decoding.
    pub(super) async fn stored(&self, index: u8, range: (u32, u32)) -> Result<Bytes, BlockError> {
        let shard = self.manifest.outline.stripe.shard(index);
        let source = self
            .sources
            .plan
            .sources
            .iter()
            .find(|one| one.index == index);
        self.sources
            .links
            .read(
                self.sources.patience.work(),
                shard,
                source.ok_or(BlockError::NotHere(shard))?,
                range,
            )
            .await
    }

    async fn body(&self, aim: Aim, (start, end): (u32, u32)) -> Result<Bytes, BlockError> {
        let from = start / COLUMN_BYTES * COLUMN_BYTES;
        let bytes = self
            .sources
            .range(aim, (from, end.next_multiple_of(COLUMN_BYTES)))
            .await?;
        Ok(bytes.slice((start - from) as usize..(end - from) as usize))
    }

    /// A range of a shard's payload, as the pieces of its file.
    pub(crate) async fn shard(
        &self,
        index: u8,
        (start, end): (u32, u32),
    ) -> Result<(Vec<Piece>, Bytes), BlockError> {
        let body_bytes = self.manifest.outline.body_bytes;
        let mut bytes = match start < body_bytes {
            true => {
                self.body(Aim::Body(index), (start, end.min(body_bytes)))
                    .await?
            }
            false => Bytes::new(),
        };
        if end > body_bytes {
            let tail = self
                .manifest
                .tail
                .get(start.saturating_sub(body_bytes) as usize..(end - body_bytes) as usize);
            let tail =
                tail.ok_or_else(|| BlockError::Malformed("a range beyond the shard".to_owned()))?;
            bytes = [&bytes[..], tail].concat().into();
        }
        Ok((pieces_of(start, &bytes), bytes))
    }

    /// The verified pieces that cover payload `[start, end)` of the block.
    pub(super) async fn read(&self, start: u32, end: u32) -> Result<Pieces, BlockError> {
        let (block, length) = (self.manifest.outline.block, self.manifest.outline.length);
        if end > length {
            return Err(BlockError::Short { block, length });
        }
        let mut frames = self
            .manifest
            .cover(start, end)
            .ok_or(BlockError::Gone(block))?;
        let mut runs = Vec::new();
        while let Some(first) = frames.first() {
            let fits = |frame: &Located| {
                frame.shard == first.shard
                    && frame.range().1 - first.range().0 <= RANGE_BYTES_MAX - 2 * COLUMN_BYTES
            };
            let (run, rest) = frames.split_at(frames.partition_point(fits));
            runs.push(self.run(run));
            frames = rest;
        }
        let pieces = try_join_all(runs).await?.into_iter().flatten();
        Ok(pieces
            .filter(|(piece, _)| piece.block_offset < end && start < piece.block_end())
            .collect())
    }

    /// The pieces of consecutive frames of one shard.
    async fn run(&self, frames: &[Located]) -> Result<Pieces, BlockError> {
        let (block, first, last) = (
            self.manifest.outline.block,
            frames[0],
            frames[frames.len() - 1],
        );
        for aim in [Aim::Body(first.shard), Aim::Decoded(first.shard)] {
            let bytes = self.body(aim, (first.range().0, last.range().1)).await?;
            let pieces =
                if frames.iter().filter(|frame| !frame.is_raw()).count() <= INLINE_FRAMES_MAX {
                    codec::unpack(block, frames, bytes)
                } else {
                    let frames = frames.to_vec();
                    threads::blocking(move || codec::unpack(block, &frames, bytes))
                        .await
                        .ok()
                        .flatten()
                };
            if let Some(pieces) = pieces {
                return Ok(pieces);
            }
            tracing::warn!(%block, shard = first.shard, "a shard has passed its checksums, but its frames are wrong");
        }
        Err(BlockError::Damaged {
            block,
            offset: first.span.start,
        })
    }
}
