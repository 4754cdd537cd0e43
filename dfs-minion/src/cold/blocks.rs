//! Reads a block in whichever form this minion has it: its own replica, or else the block's stripe.

use super::{
    links::{Links, RANGE_BYTES_MAX},
    stripe::{Patience, Stripe},
};
use crate::store::Work;
use dfs_proto::{
    error::BlockError,
    id::{BlockId, MinionId},
    payload::Gathered,
    service::{BlockBytes, GAPS_PER_QUESTION_MAX, GivenUp},
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{num::NonZeroUsize, sync::Arc, time::Duration};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// The most stripes whose manifests stay in memory. A full block's takes 100 KiB.
const OPEN_MAX: NonZeroUsize = NonZeroUsize::new(384).expect("not zero");
/// The interval in which the plan of a stripe with a failing source is fetched again.
const DOUBTED_TERM: Duration = Duration::from_secs(5);

/// An open stripe, and the time of the last attempt to open it. Concurrent reads share one attempt.
type Slot = Arc<tokio::sync::Mutex<Option<(Arc<Stripe>, Instant)>>>;

/// The readable blocks of this minion.
pub(crate) struct Blocks {
    pub(crate) links: Arc<Links>,
    /// Background work has stripes of its own, whose sources yield to programs.
    open: Mutex<LruCache<(BlockId, Patience), Slot>>,
}

impl Blocks {
    pub(crate) fn new(links: Links) -> Blocks {
        Blocks {
            links: Arc::new(links),
            open: Mutex::new(LruCache::new(OPEN_MAX)),
        }
    }

    fn may_be_coded(&self, block: BlockId) -> bool {
        let store = &self.links.store;
        store.has_shards() && store.replica(block).is_none()
    }

    /// The block's stripe. With `since`, only one that was opened after that time.
    async fn stripe(
        &self,
        (block, patience): (BlockId, Patience),
        since: Option<Instant>,
    ) -> Result<Arc<Stripe>, BlockError> {
        let slot = Arc::clone(
            self.open
                .lock()
                .get_or_insert((block, patience), Slot::default),
        );
        let mut slot = slot.lock().await;
        if let Some((stripe, at)) = &*slot
            && since.is_none_or(|since| *at > since)
            && !(stripe.is_doubted() && at.elapsed() > DOUBTED_TERM)
        {
            return Ok(Arc::clone(stripe));
        }
        let stripe = match (
            Stripe::open(&self.links, block, patience).await,
            slot.take(),
        ) {
            (Ok(stripe), _) => Arc::new(stripe),
            // Reads continue without a master.
            (Err(BlockError::Unavailable(_)), Some((stripe, _))) => stripe,
            (Err(error), _) => return Err(error),
        };
        *slot = Some((Arc::clone(&stripe), Instant::now()));
        Ok(stripe)
    }

    /// The whole pieces that cover `[start, end)` of a block or shard. A program's read has no `work`.
    pub(crate) async fn read(
        &self,
        work: Option<Work>,
        block: BlockId,
        (start, end): (u32, u32),
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<BlockBytes, BlockError> {
        let is_valid = start < end && end - start <= RANGE_BYTES_MAX;
        if is_valid && block.is_shard() && self.links.store.block(block).is_none() {
            return self.links.read_own(work, block, (start, end)).await;
        }
        if !is_valid || block.is_shard() || !self.may_be_coded(block) {
            return self
                .links
                .store
                .read_for(work, block, (start, end), permit)
                .await;
        }
        let began = Instant::now();
        let key = (block, work.map_or(Patience::READER, |_| Patience::REPAIR));
        let pieces = match self.stripe(key, None).await?.read(start, end).await {
            // Shards move, stripes are replaced, and capabilities expire.
            Err(BlockError::NotHere(_) | BlockError::Unavailable(_)) => {
                self.stripe(key, Some(began)).await?.read(start, end).await
            }
            read => read,
        };
        let (pieces, payloads) = pieces?.into_iter().unzip();
        Ok(BlockBytes {
            pieces,
            bytes: Gathered(payloads),
        })
    }

    /// The ranges that this minion cannot deliver.
    pub(crate) async fn given_up(&self, block: BlockId) -> Result<GivenUp, BlockError> {
        if !self.may_be_coded(block) {
            return self.links.store.given_up(block).await;
        }
        // The master then repeats its last punch on a new copy.
        let ranges = self
            .stripe((block, Patience::REPAIR), Some(Instant::now()))
            .await?
            .manifest
            .holes();
        Ok(GivenUp { count: 0, ranges })
    }

    /// Whether this minion lacks bytes of each range. Unless it `reads`, an undamaged form is judged by
    /// its length and its holes.
    pub(crate) async fn gaps(
        &self,
        block: BlockId,
        ranges: &[(u32, u32)],
        reads: bool,
    ) -> Result<Vec<bool>, BlockError> {
        if ranges.len() > GAPS_PER_QUESTION_MAX {
            return Err(BlockError::Malformed("too many ranges".to_owned()));
        }
        let holes = match self.given_up(block).await {
            Ok(given_up) => given_up.ranges,
            // An open replica has no holes, and the reads judge a damaged one.
            Err(BlockError::Short { .. } | BlockError::Damaged { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };
        let replica = self.links.store.replica(block);
        let reads = reads || replica.is_some_and(|own| own.damaged);
        let mut gaps = Vec::with_capacity(ranges.len());
        for &(start, end) in ranges {
            let hole = holes.get(holes.partition_point(|(_, until)| *until <= start));
            let is_absent = hole.is_some_and(|(from, _)| *from < end)
                || replica.is_some_and(|own| own.length < end);
            gaps.push(is_absent || reads && self.fails(block, (start, end)).await?);
        }
        Ok(gaps)
    }

    /// Whether a read fails for good.
    async fn fails(&self, block: BlockId, range: (u32, u32)) -> Result<bool, BlockError> {
        match self.read(Some(Work::Repair), block, range, None).await {
            Ok(_) => Ok(false),
            Err(
                BlockError::Damaged { .. }
                | BlockError::Short { .. }
                | BlockError::Gone(_)
                | BlockError::NotHere(_),
            ) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// The block offsets at which the data shards begin, each with the minion to ask.
    pub(crate) async fn cuts(&self, block: BlockId) -> Result<Vec<(u32, MinionId)>, BlockError> {
        Ok(self.stripe((block, Patience::READER), None).await?.cuts())
    }
}
