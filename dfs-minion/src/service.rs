//! The minion's RPC handlers and their admission control: appends, syncs, reads and replica
//! queries.
//!
//! tarpc drops a handler when its caller cancels, so multi-step operations run in their own tasks.
//! Bytes in flight are bounded. A request over the limit waits and is rejected after a timeout.

use crate::{
    append::Appender,
    cold::Blocks,
    flights::Flights,
    hotplug::Hotplug,
    masters,
    metrics::Verb,
    standby::Catalog,
    store::{Depth, READ_BYTES_MAX, Store, Work},
};
use dfs_host::{task, threads};
use dfs_proto::{
    block::{Capability, Piece, ReplicaState},
    error::BlockError,
    id::{BlockId, MinionId},
    log::{STANDBY_PART_MAX, StandbyCopy, StandbyFile},
    payload::Payload,
    service::{
        Append, Appended, BackgroundBytes, BlockBytes, DiskChange, DiskRefusal, GivenUp,
        HELD_PER_ANSWER_MAX, Look, Looked, Minion, RANGES_MAX,
    },
    session::redo::UNLOGGED_PIECES_MAX,
    wire::{Caller, Welcome, probe},
};
use futures::future::{join_all, try_join_all};
use parking_lot::RwLock;
use std::{sync::Arc, time::Duration};
use tarpc::context::Context;
use tokio::{
    sync::Semaphore,
    time::{Instant, timeout},
};

/// Timeout for a request's admission, for a read and for a sync.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// This minion's identity. A new minion fills it in at registration.
pub(crate) type SharedIdentity = Arc<RwLock<Welcome>>;

/// The service, one clone for each request.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) store: Arc<Store>,
    pub(crate) blocks: Arc<Blocks>,
    pub(crate) appender: Arc<Appender>,
    pub(crate) own_identity: SharedIdentity,
    pub(crate) whereabouts: Arc<masters::Whereabouts>,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) hotplug: Arc<Hotplug>,
    /// The budgets for appends in flight.
    pub(crate) flights: Flights,
    /// KiB of unsent read replies on this link. A client that stops receiving blocks no other link.
    pub(crate) reads: Arc<Semaphore>,
}

/// Maximum KiB of read replies in flight on one link.
const READ_FLIGHT_KIB: usize = 16 << 10;

impl Service {
    /// Clones the service for a new link, with its own read budget.
    pub(crate) fn for_link(&self, caller: &Caller) -> Service {
        Service {
            reads: Arc::new(Semaphore::new(READ_FLIGHT_KIB)),
            flights: self
                .flights
                .for_identity(caller.principal().map(|named| named.id)),
            ..self.clone()
        }
    }

    /// Runs `work` in its own task once `bytes` fit the budget for `behind` downstream minions.
    /// Rejects the request after waiting `WAIT_MAX`.
    async fn within_budget<T: Send + 'static>(
        &self,
        (bytes, behind): (u64, usize),
        work: impl Future<Output = Result<T, BlockError>> + Send + 'static,
    ) -> Result<T, BlockError> {
        let refused = || BlockError::Unavailable("too many bytes in flight".into());
        let permit = timeout(WAIT_MAX, self.flights.admit(bytes, behind)).await;
        let permit = permit.ok().flatten().ok_or_else(refused)?;
        let task = task::spawn(async move {
            let answer = work.await;
            drop(permit);
            answer
        });
        task.await
            .unwrap_or_else(|_| Err(BlockError::Unavailable("a request panicked".into())))
    }
}

impl Service {
    /// Reads ranges at once, within the link's memory budget.
    async fn read_all(
        &self,
        work: Option<Work>,
        block: BlockId,
        ranges: &[(u32, u32)],
    ) -> Result<Vec<BlockBytes>, BlockError> {
        if work.is_none() {
            self.store.pace.request();
            self.store.note_read(block);
        }
        let kib =
            |(start, end): &(u32, u32)| end.saturating_sub(*start).min(READ_BYTES_MAX) / 1024 + 128;
        // One acquisition for all ranges, or two calls could each wait for the other's part.
        let permits = Arc::clone(&self.reads).acquire_many_owned(ranges.iter().map(kib).sum());
        // A read is safe to cancel, so it needs no task of its own.
        let read = async {
            let mut permits = permits.await.ok();
            let reads = ranges.iter().map(|range| {
                let permit = permits
                    .as_mut()
                    .and_then(|all| all.split(kib(range) as usize));
                self.blocks.read(work, block, *range, permit)
            });
            try_join_all(reads).await
        };
        let reading = async {
            match timeout(WAIT_MAX, self.store.if_known(read)).await {
                Ok(read) => read,
                Err(_) => Err(BlockError::Unavailable("the disk does not answer".into())),
            }
        };
        let read = self.store.metrics.time(Verb::Read, reading).await?;
        let bytes = read.iter().map(|one| one.bytes.len() as u64).sum();
        self.store.metrics.read_bytes.inc_by(bytes);
        Ok(read)
    }
}

impl Minion for Service {
    async fn append(self, _: Context, append: Append) -> Result<Appended, BlockError> {
        self.store.pace.request();
        let appender = Arc::clone(&self.appender);
        let holds = (append.bytes.0.len() as u64, append.chain.len());
        let appending = self.within_budget(holds, async move { appender.append(append).await });
        let appended = self.store.metrics.time(Verb::Append, appending).await?;
        self.store.metrics.written_bytes.inc_by(holds.0);
        Ok(appended)
    }

    async fn sync(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        end: u32,
    ) -> Result<(), BlockError> {
        self.store.pace.request();
        let syncing = async {
            let block = self.store.block(block).ok_or(BlockError::NotHere(block))?;
            let pending = block.sync_to(end)?;
            match timeout(WAIT_MAX, block.settled(pending)).await {
                Ok(synced) => synced.map(drop),
                Err(_) => Err(BlockError::Unavailable("the disk does not answer".into())),
            }
        };
        self.store
            .metrics
            .time(Verb::Sync, self.store.if_known(syncing))
            .await
    }

    async fn read(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Result<BlockBytes, BlockError> {
        let mut read = self.read_all(None, block, &[(start, end)]).await?;
        Ok(read.pop().expect("one for each range"))
    }

    async fn read_in_background(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Result<BackgroundBytes, BlockError> {
        let began = Instant::now();
        let mut read = self
            .read_all(Some(Work::Repair), block, &[(start, end)])
            .await?;
        Ok(BackgroundBytes {
            read: read.pop().expect("one for each range"),
            took: began.elapsed(),
            is_busy: self.store.pace.is_busy(),
        })
    }

    async fn read_ranges(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        ranges: Vec<(u32, u32)>,
    ) -> Result<Vec<BlockBytes>, BlockError> {
        let bytes = ranges
            .iter()
            .map(|(start, end)| u64::from(end.saturating_sub(*start)));
        if ranges.len() > RANGES_MAX || bytes.sum::<u64>() > u64::from(READ_BYTES_MAX) {
            let why = format!("a read has at most {RANGES_MAX} ranges, with 1 MiB in all");
            return Err(BlockError::Malformed(why));
        }
        self.read_all(None, block, &ranges).await
    }

    async fn measure(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
    ) -> Result<ReplicaState, BlockError> {
        let measuring = async {
            let there = self.store.block(block).ok_or(BlockError::NotHere(block))?;
            there.in_service()?;
            there.replica().ok_or(BlockError::NotHere(block))
        };
        self.store.if_known(measuring).await
    }

    async fn given_up(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
    ) -> Result<GivenUp, BlockError> {
        self.store.if_known(self.blocks.given_up(block)).await
    }

    async fn gaps(
        self,
        _: Context,
        block: BlockId,
        ranges: Vec<(u32, u32)>,
        reads: bool,
    ) -> Result<Vec<bool>, BlockError> {
        self.store
            .if_known(self.blocks.gaps(block, &ranges, reads))
            .await
    }

    async fn fence(
        self,
        context: Context,
        block: BlockId,
        from: u32,
    ) -> Result<Vec<Piece>, BlockError> {
        let closed = async {
            self.store
                .close(block)
                .await?
                .ok_or(BlockError::NotHere(block))
        };
        let length = self.store.if_known(closed).await?.length;
        if length < from {
            return Err(BlockError::Short { block, length });
        }
        // The leader logs these bytes as synced, even if their append was never acknowledged.
        let synced = self
            .clone()
            .sync(context, Capability::default(), block, length);
        synced.await?;
        let (mut pieces, mut at) = (Vec::<Piece>::new(), from);
        while at < length && pieces.len() < UNLOGGED_PIECES_MAX {
            let range = (at, length.min(at + READ_BYTES_MAX));
            let read = self.read_all(None, block, &[range]).await?;
            pieces.extend(read.into_iter().flat_map(|one| one.pieces));
            at = pieces.last().map_or(length, Piece::block_end);
        }
        pieces.truncate(UNLOGGED_PIECES_MAX);
        Ok(pieces)
    }

    async fn cuts(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
    ) -> Result<Vec<(u32, MinionId)>, BlockError> {
        self.blocks.cuts(block).await
    }

    async fn look(
        self,
        _: Context,
        _: Capability,
        block: BlockId,
        look: Look,
    ) -> Result<Looked, BlockError> {
        let depth = match (look.read, look.hurry) {
            (false, _) => Depth::Outline,
            (true, true) => Depth::Bytes,
            (true, false) => Depth::Paced(Work::Verification),
        };
        self.store.if_known(self.store.look(block, depth)).await
    }

    async fn held(
        self,
        _: Context,
        _: Capability,
        after: BlockId,
        limit: u32,
    ) -> Result<Vec<ReplicaState>, BlockError> {
        let limit = usize::try_from(limit.min(HELD_PER_ANSWER_MAX)).unwrap_or(usize::MAX);
        self.store.require_started()?;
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
        let wakes = self.own_identity.read().minion == Some(minion);
        if addresses.is_empty() && (wakes || minion == MinionId(0)) {
            let drives = self.store.drives().into_iter();
            let trials = Vec::from_iter(drives.map(|drive| drive.try_write(wakes)));
            join_all(trials).await;
            return Ok(());
        }
        let filesystem = self.own_identity.read().filesystem;
        let link = probe(
            self.appender.minions.keyring(),
            filesystem,
            minion,
            &addresses,
        )
        .await;
        link.map(drop).map_err(|error| error.to_string())
    }

    async fn summon(self, _: Context, master: String) -> Result<(), BlockError> {
        let can_verify = self.appender.minions.keyring().principal().is_some();
        *self.whereabouts.summoned.lock() = can_verify.then_some(master);
        Ok(())
    }

    async fn master(self, _: Context) -> Result<Option<String>, BlockError> {
        Ok(self.whereabouts.registered.lock().clone())
    }

    async fn change_disk(
        self,
        _: Context,
        path: String,
        change: DiskChange,
    ) -> Result<(), DiskRefusal> {
        let own = self.own_identity.read().clone();
        let unregistered = || DiskRefusal::Declined("the minion has not registered yet".to_owned());
        let owner = own.filesystem.zip(own.minion).ok_or_else(unregistered)?;
        let changed = task::spawn(self.hotplug.change(owner, path, change)).await;
        changed.map_err(|error| DiskRefusal::Declined(error.to_string()))?
    }

    async fn whoami(self, _: Context) -> Option<MinionId> {
        self.own_identity.read().minion
    }

    async fn standby(self, _: Context) -> Result<Option<StandbyCopy>, BlockError> {
        let catalog = Arc::clone(&self.catalog);
        let standby = threads::blocking(move || catalog.standby()).await;
        standby.map_err(|error| BlockError::Unavailable(error.to_string()))
    }

    async fn lineage(self, _: Context) -> Result<u64, BlockError> {
        let ours = self.own_identity.read().filesystem;
        let saved = threads::blocking(move || masters::load(&self.store, ours)).await;
        let saved = saved.map_err(|error| BlockError::Unavailable(error.to_string()))?;
        Ok(saved.map_or(0, |group| group.lineage))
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
            let unable =
                |why| BlockError::Unavailable(format!("{file:?} of the standby copy: {why}"));
            read.map(|bytes| Payload(bytes.into())).map_err(unable)
        })
        .await
    }
}
