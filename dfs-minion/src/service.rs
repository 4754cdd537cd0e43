//! What a minion answers: appends, syncs, reads, measures. Checks, hands on, translates nothing.
//!
//! tarpc drops a handler whose caller gave up, so whatever has more than one step runs in a task of
//! its own. Bytes in flight are bounded: whoever comes when there is no room waits, then is refused.

use crate::{
    append::Appender,
    pace::{Pace, Urgency},
    standby::Catalog,
    store::{READ_BYTES_MAX, Store},
};
use dfs_host::threads;
use dfs_proto::{
    block::{COPIES_MAX, Capability, ReplicaState},
    error::BlockError,
    id::{BlockId, MinionId},
    log::{STANDBY_PART_MAX, StandbyCopy, StandbyFile},
    payload::Payload,
    service::{Append, Appended, BlockBytes, GivenUp, HELD_PER_ANSWER_MAX, Look, Looked, Minion},
    wire::{Identity, probe},
};
use parking_lot::RwLock;
use std::{sync::Arc, time::Duration};
use tarpc::context::Context;
use tokio::{sync::Semaphore, time::timeout};

/// The longest that a request waits for room, a read for the disk, a sync for the disk.
const PATIENCE: Duration = Duration::from_secs(10);

/// Who this minion is; filled in when a master has registered it.
pub(crate) type Who = Arc<RwLock<Identity>>;

/// The service, one clone for each request.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) store: Arc<Store>,
    pub(crate) appender: Arc<Appender>,
    pub(crate) who: Who,
    pub(crate) catalog: Arc<Catalog>,
    /// Makes way for what is asked here.
    pub(crate) pace: Arc<Pace>,
    /// KiB of appends in flight, of all links.
    pub(crate) flights: Flights,
    /// KiB of answers to reads that this link has not sent yet: who does not take its answers
    /// holds up nobody else.
    pub(crate) reads: Arc<Semaphore>,
}

/// Places in a chain.
const PLACES: usize = COPIES_MAX as usize;

/// KiB of appends in flight, by how many minions are still behind this one: who waits for room at the next
/// one waits for shorter chains only, and never for somebody who waits for it.
#[derive(Clone)]
pub(crate) struct Flights {
    places: [Arc<Semaphore>; PLACES],
    /// For what has arrived and waits for such a place.
    waiting: Arc<Semaphore>,
}

/// KiB of appends that wait for room to be in flight, of all links.
const WAITING_KIB: usize = 256 << 10;

impl Flights {
    /// So many in each place.
    pub(crate) fn of(kib: usize) -> Flights {
        Flights {
            places: std::array::from_fn(|_| Arc::new(Semaphore::new(kib))),
            waiting: Arc::new(Semaphore::new(WAITING_KIB)),
        }
    }

    fn at(&self, behind: usize) -> Arc<Semaphore> {
        Arc::clone(&self.places[behind.min(PLACES - 1)])
    }
}

/// KiB of answers to reads in flight on one link.
const READ_FLIGHT_KIB: usize = 16 << 10;

impl Service {
    /// The service for one more link.
    pub(crate) fn for_link(&self) -> Service {
        Service {
            reads: Arc::new(Semaphore::new(READ_FLIGHT_KIB)),
            ..self.clone()
        }
    }

    /// Does something that holds `bytes` in memory while `behind` other minions are waited for, in a task
    /// of its own, once there is room; who waits longer than `PATIENCE` for that is refused.
    async fn within_budget<T: Send + 'static>(
        &self,
        (bytes, behind): (u64, usize),
        work: impl Future<Output = Result<T, BlockError>> + Send + 'static,
    ) -> Result<T, BlockError> {
        let kib = u32::try_from(bytes.div_ceil(1024)).unwrap_or(u32::MAX);
        let refused = || BlockError::Unavailable("too many bytes in flight".into());
        let waits = self.flights.waiting.try_acquire_many(kib);
        let waits = waits.map_err(|_| refused())?;
        let room = self.flights.at(behind).acquire_many_owned(kib);
        let room = timeout(PATIENCE, room).await;
        let room = room.ok().and_then(Result::ok).ok_or_else(refused)?;
        drop(waits);
        let task = tokio::spawn(async move {
            let answer = work.await;
            drop(room);
            answer
        });
        task.await
            .unwrap_or_else(|_| Err(BlockError::Unavailable("a request panicked".into())))
    }
}

impl Minion for Service {
    async fn append(self, _: Context, append: Append) -> Result<Appended, BlockError> {
        self.pace.request();
        let appender = Arc::clone(&self.appender);
        let holds = (append.bytes.0.len() as u64, append.chain.len());
        self.within_budget(holds, async move { appender.append(append).await })
            .await
    }

    async fn sync(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        end: u32,
    ) -> Result<(), BlockError> {
        self.pace.request();
        let block = self.store.block(block).ok_or(BlockError::NotHere(block))?;
        let pending = block.sync_to(end)?;
        match timeout(PATIENCE, block.settled(pending)).await {
            Ok(synced) => synced.map(drop),
            Err(_) => Err(BlockError::Unavailable("the disk does not answer".into())),
        }
    }

    async fn read(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Result<BlockBytes, BlockError> {
        self.pace.request();
        let kib = end.saturating_sub(start).min(READ_BYTES_MAX) / 1024 + 128;
        let room = Arc::clone(&self.reads).acquire_many_owned(kib);
        // A read has one step that matters: it may be dropped half-way.
        let read = async {
            let room = room.await.ok();
            self.store.read(block, start, end, room).await
        };
        match timeout(PATIENCE, read).await {
            Ok(read) => read,
            Err(_) => Err(BlockError::Unavailable("the disk does not answer".into())),
        }
    }

    async fn measure(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
    ) -> Result<ReplicaState, BlockError> {
        let there = self.store.block(block).ok_or(BlockError::NotHere(block))?;
        there.in_service()?;
        there.replica().ok_or(BlockError::NotHere(block))
    }

    async fn given_up(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
    ) -> Result<GivenUp, BlockError> {
        self.store.given_up(block)
    }

    async fn look(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        look: Look,
    ) -> Result<Looked, BlockError> {
        if look.read && !look.hurry {
            let length = self.store.replica(block).map_or(0, |there| there.length);
            self.pace.turns(length, Urgency::Someday).await;
        }
        self.store.look(block, look.read).await
    }

    async fn held(
        self,
        _: Context,
        _: Capability,
        after: BlockId,
        limit: u32,
    ) -> Result<Vec<ReplicaState>, BlockError> {
        let limit = usize::try_from(limit.min(HELD_PER_ANSWER_MAX)).unwrap_or(usize::MAX);
        let mut held = self.store.replicas();
        held.drain(..held.partition_point(|replica| replica.block <= after));
        held.truncate(limit);
        Ok(held)
    }

    async fn probe(
        self,
        _: Context,
        minion: MinionId,
        addresses: Vec<String>,
    ) -> Result<(), String> {
        let filesystem = self.who.read().filesystem;
        let link = probe(filesystem, minion, &addresses).await;
        link.map(drop).map_err(|error| error.to_string())
    }

    async fn whoami(self, _: Context) -> Option<MinionId> {
        self.who.read().minion
    }

    async fn standby(self, _: Context) -> Result<Option<StandbyCopy>, BlockError> {
        let catalog = Arc::clone(&self.catalog);
        let standby = threads::blocking(move || catalog.standby()).await;
        standby.map_err(|error| BlockError::Unavailable(error.to_string()))
    }

    async fn read_standby(
        self,
        _: Context,
        file: StandbyFile,
        offset: u64,
    ) -> Result<Payload, BlockError> {
        let catalog = Arc::clone(&self.catalog);
        self.within_budget((u64::from(STANDBY_PART_MAX), 0), async move {
            let read = threads::blocking(move || catalog.read(file, offset)).await;
            let read = read.and_then(|read| read);
            let unable = |why| BlockError::Unavailable(format!("{file:?} of the keepsake: {why}"));
            read.map(|bytes| Payload(bytes.into())).map_err(unable)
        })
        .await
    }
}
