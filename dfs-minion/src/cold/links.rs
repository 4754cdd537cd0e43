//! The calls for blocks of which this minion has no copy: to the master for their places, and to the holders of shards.

use super::codec::Built;
use crate::{
    append::{Appender, expected},
    pace::fetch,
    standby::Master,
    store::{READ_BYTES_MAX, Store, Work},
};
use bytes::Bytes;
use dfs_host::task;
use dfs_proto::{
    block::Piece,
    checksum::Crc32c,
    cold::{ShardSource, StripeNews, StripePlan},
    error::{BlockError, FsError},
    extent::{PIECE_BYTES, PIECE_BYTES_MAX},
    id::{BlockId, InodeId, MinionId},
    minion::BlockSources,
    payload::Gathered,
    service::{BlockBytes, ControlClient},
    timing::Timing,
    wire::{Address, Pool, within},
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tarpc::client::RpcError;
use tokio::{
    sync::{Semaphore, watch},
    time::{Instant, sleep_until, timeout},
};

/// The longest range of a shard in one read.
pub(super) const RANGE_BYTES_MAX: u32 = READ_BYTES_MAX + 2 * PIECE_BYTES_MAX;
/// The timeout of a call to the master. A mount waits 3 s for the read behind it.
const MASTER_TIMEOUT: Duration = Duration::from_secs(2);
/// The most calls to the master at once. It limits those of one minion, heartbeats included.
const MASTER_CALLS_MAX: usize = 8;
/// The timeout of a read from another minion.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// A minion that was late or unreachable is asked last for this long.
const AVOIDED_FOR: Duration = Duration::from_secs(3);
/// Encoded shards leave the memory after this time without a read.
const BUILT_IDLE_MAX: Duration = Duration::from_secs(60);

/// The links of one minion.
pub(crate) struct Links {
    pub(super) store: Arc<Store>,
    appender: Arc<Appender>,
    control: Pool<ControlClient>,
    master: watch::Receiver<Option<Master>>,
    calls: Semaphore,
    /// The minions to ask last, each with the end of that.
    avoided: Mutex<BTreeMap<MinionId, Instant>>,
    /// The stripe that this minion has encoded, and the end of its term.
    built: Mutex<Option<(Arc<Built>, Instant)>>,
}

fn unavailable(why: impl ToString) -> BlockError {
    BlockError::Unavailable(why.to_string())
}

impl Links {
    /// Follows the master that `master` names.
    pub(crate) fn new(appender: Arc<Appender>, master: watch::Receiver<Option<Master>>) -> Links {
        Links {
            store: Arc::clone(&appender.store),
            control: Pool::new(appender.minions.settings().clone()),
            appender,
            master,
            calls: Semaphore::new(MASTER_CALLS_MAX),
            avoided: Mutex::default(),
            built: Mutex::default(),
        }
    }

    async fn call<T, Reply: Future<Output = Result<Result<T, FsError>, RpcError>>>(
        &self,
        call: impl FnOnce(ControlClient, MinionId) -> Reply,
    ) -> Result<T, BlockError> {
        let master = self
            .master
            .borrow()
            .clone()
            .ok_or_else(|| unavailable("it has no master yet"))?;
        let peer = [master.address];
        let calling = async {
            let _turn = self.calls.acquire().await;
            let link = self.control.control(&peer).await.map_err(unavailable)?;
            let reply = call(link, master.minion).await;
            reply
                .inspect_err(|_| self.control.reset(&peer))
                .map_err(unavailable)?
                .map_err(unavailable)
        };
        timeout(MASTER_TIMEOUT, calling).await.unwrap_or_else(|_| {
            self.control.reset(&peer);
            Err(unavailable("the master does not answer"))
        })
    }

    /// The plan of the stripe of a block or shard.
    pub(super) async fn plan(&self, subject: BlockId) -> Result<StripePlan, BlockError> {
        let ask = |client: ControlClient, own| async move {
            client.stripe(within(MASTER_TIMEOUT), own, subject).await
        };
        self.call(ask).await?.ok_or(BlockError::NotHere(subject))
    }

    /// The other holders of a source of this minion's compaction. A slow master must not waste that work.
    pub(crate) async fn sources(&self, block: BlockId) -> Result<Option<BlockSources>, BlockError> {
        let ask = |client: ControlClient, own| async move {
            client
                .block_sources(within(MASTER_TIMEOUT), own, block)
                .await
        };
        let until = Instant::now() + Timing::DEFAULT.session;
        loop {
            let next = Instant::now() + MASTER_TIMEOUT;
            match self.call(ask).await {
                Err(_) if next < until => sleep_until(next).await,
                answer => return answer,
            }
        }
    }

    /// Sends the result of an order.
    pub(super) async fn send(&self, news: StripeNews) -> Result<(), BlockError> {
        let send = |client: ControlClient, own| async move {
            client.stripe_news(within(MASTER_TIMEOUT), own, news).await
        };
        self.call(send).await
    }

    pub(super) fn is_own(&self, source: &ShardSource) -> bool {
        self.master
            .borrow()
            .as_ref()
            .is_some_and(|master| master.minion == source.minion)
    }

    pub(super) fn avoid(&self, minion: MinionId) {
        self.avoided
            .lock()
            .insert(minion, Instant::now() + AVOIDED_FOR);
    }

    pub(super) fn is_avoided(&self, minion: MinionId) -> bool {
        self.avoided
            .lock()
            .get(&minion)
            .is_some_and(|until| Instant::now() < *until)
    }

    /// Serves these shards from memory, in place of any earlier ones.
    pub(super) fn offer(self: &Arc<Self>, built: Option<Built>) {
        *self.built.lock() = built.map(|built| (Arc::new(built), Instant::now() + BUILT_IDLE_MAX));
        let links = Arc::clone(self);
        task::spawn(async move {
            let offered = || {
                links
                    .built
                    .lock()
                    .as_ref()
                    .map(|(built, until)| (built.manifest.outline.stripe, *until))
            };
            let own = offered().map(|(stripe, _)| stripe);
            while let Some((_, until)) = offered().filter(|(stripe, _)| Some(*stripe) == own) {
                sleep_until(until).await;
                links
                    .built
                    .lock()
                    .take_if(|(_, until)| *until <= Instant::now());
            }
        });
    }

    /// Reads a shard on this minion: from its file, or else from the encoded stripe.
    pub(super) async fn read_own(
        &self,
        work: Option<Work>,
        shard: BlockId,
        (start, end): (u32, u32),
    ) -> Result<BlockBytes, BlockError> {
        match self.store.read_for(work, shard, (start, end), None).await {
            Err(error @ BlockError::NotHere(_)) => self.read_built(shard, start, end).ok_or(error),
            read => read,
        }
    }

    fn read_built(&self, shard: BlockId, start: u32, end: u32) -> Option<BlockBytes> {
        let (stripe, index) = shard
            .as_shard()
            .filter(|_| end - start <= RANGE_BYTES_MAX)?;
        let built = {
            let mut offered = self.built.lock();
            let (built, until) = offered
                .as_mut()
                .filter(|(built, _)| built.manifest.outline.stripe == stripe)?;
            *until = Instant::now() + BUILT_IDLE_MAX;
            Arc::clone(built)
        };
        let bytes = built.range(index, (start, end))?;
        let pieces = pieces_of(start, &bytes);
        let slice = |piece: &Piece| {
            bytes.slice((piece.block_offset - start) as usize..(piece.block_end() - start) as usize)
        };
        Some(BlockBytes {
            bytes: Gathered(pieces.iter().map(slice).collect()),
            pieces,
        })
    }

    /// Reads exactly one range of a shard from one source. The caller verifies the bytes.
    pub(super) async fn read(
        &self,
        work: Option<Work>,
        shard: BlockId,
        source: &ShardSource,
        (start, end): (u32, u32),
    ) -> Result<Bytes, BlockError> {
        let read = match self.is_own(source) {
            true => self.read_own(work, shard, (start, end)).await?,
            false => {
                let read = timeout(
                    READ_TIMEOUT,
                    self.read_other(work, shard, source, (start, end)),
                )
                .await;
                read.map_err(unavailable)
                    .flatten()
                    .inspect_err(|_| self.avoid(source.minion))??
            }
        };
        let skipped = read
            .pieces
            .first()
            .and_then(|first| start.checked_sub(first.block_offset));
        let bytes = read.bytes.joined();
        let range = skipped.map(|from| from as usize..from as usize + (end - start) as usize);
        let range = range.filter(|range| range.end <= bytes.len());
        range
            .map(|range| bytes.slice(range))
            .ok_or(BlockError::Damaged {
                block: shard,
                offset: start,
            })
    }

    /// The outer error is one of the link.
    async fn read_other(
        &self,
        work: Option<Work>,
        shard: BlockId,
        source: &ShardSource,
        (start, end): (u32, u32),
    ) -> Result<Result<BlockBytes, BlockError>, BlockError> {
        let named = [(source.minion, Vec::new())];
        let (minion, _) = expected(&source.capability, &named)
            .next()
            .expect("one for each peer");
        let peer: Vec<Address> = source
            .addresses
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect();
        let pool = &self.appender.minions;
        let link = pool
            .bulk_of(minion, &peer, shard.0 ^ u64::from(start >> 20))
            .await
            .map_err(unavailable)?;
        let (limit, capability) = (READ_TIMEOUT / 2, source.capability.clone());
        let read = match work {
            Some(_) => {
                fetch(
                    &self.store.pace,
                    link,
                    limit,
                    capability,
                    shard,
                    (start, end),
                )
                .await
            }
            None => {
                link.read(within(limit), capability, shard, start, end)
                    .await
            }
        };
        read.map_err(|error| {
            match error {
                RpcError::DeadlineExceeded => pool.reset(&peer),
                _ => drop(pool.drop_link(&peer)),
            }
            unavailable(error)
        })
    }
}

/// Describes `bytes` at offset `start` of a shard as pieces, which belong to no file.
pub(super) fn pieces_of(start: u32, bytes: &[u8]) -> Vec<Piece> {
    let offsets = (start..).step_by(PIECE_BYTES as usize);
    let piece = |(payload, block_offset): (&[u8], u32)| Piece {
        block_offset,
        len: u32::try_from(payload.len()).expect("at most a piece"),
        crc: Crc32c::of(payload),
        inode: InodeId(0),
        file_offset: 0,
        sequence: 0,
    };
    bytes
        .chunks(PIECE_BYTES as usize)
        .zip(offsets)
        .map(piece)
        .collect()
}
