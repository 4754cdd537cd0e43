//! The block catalog: maps ids to local replicas.

use super::{block::Block, drive::Drive, opened::OpenFiles};
use crate::{format::BlockHeader, metrics::Metrics, pace::Pace};
use dfs_host::buffers::BufferPool;
use dfs_host::clock::Clock;
use dfs_proto::{
    block::ReplicaState,
    error::BlockError,
    id::{BlockId, FilesystemId, SessionId},
    minion::REPORT_PAGE_MAX,
};
use lru::LruCache;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeSet, HashMap, hash_map::Entry},
    num::NonZeroUsize,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};
use tokio::sync::{oneshot, watch};

/// The size of a pooled buffer: a read of 1 MiB with its piece headers.
pub(super) const POOLED_BYTES: usize = 1280 << 10;

/// The free read buffers.
pub(super) type Buffers = BufferPool<POOLED_BYTES, 8>;

/// Maximum block ids remembered as barred from creation. After an id is evicted, only the master
/// rejects the block, at commit.
const REFUSED_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("not zero");

/// The drives, in the order of their addition.
pub(crate) type Drives = Arc<RwLock<Vec<Arc<Drive>>>>;

/// The blocks of this minion.
pub(crate) struct Store {
    /// Counters of the calls that this store serves.
    pub(crate) metrics: Metrics,
    /// The limits that all background work shares.
    pub(crate) pace: Pace,
    pub(super) drives: Drives,
    /// Held while a disk is chosen.
    pub(super) choosing: Mutex<()>,
    /// The copies that programs have read since the master was last informed.
    read: Mutex<BTreeSet<BlockId>>,
    /// Signals a new, removed or draining drive.
    pub(crate) rearranged: watch::Sender<()>,
    /// Open blocks that left with a drive. No block report reveals their loss.
    pub(super) abandoned: Mutex<Vec<BlockId>>,
    pub(super) opened: OpenFiles,
    pub(super) buffers: Arc<Buffers>,
    /// Replicas that changed without an order, to report in the next heartbeat.
    pub(super) changed: Mutex<BTreeSet<BlockId>>,
    /// The number of times a replica was found damaged.
    pub(super) damages: AtomicU64,
    /// Incoming copies that may still be installed.
    pub(super) incoming: Mutex<HashMap<BlockId, Arc<Block>>>,
    pub(super) blocks: RwLock<HashMap<BlockId, Arc<Block>>>,
    pub(super) refused: Mutex<LruCache<BlockId, ()>>,
    /// Whether a shard is or was here.
    pub(super) has_shards: AtomicBool,
    pub(super) filesystem: OnceLock<FilesystemId>,
    clock: Arc<dyn Clock>,
}

impl Store {
    /// Creates a store from drives and their recovered blocks.
    pub(super) fn of(
        drives: Vec<Arc<Drive>>,
        found: Vec<Block>,
        filesystem: Option<FilesystemId>,
        (clock, pace): (Arc<dyn Clock>, Pace),
    ) -> Store {
        let damaged = found.iter().filter(|block| block.is_damaged());
        let changed = damaged.map(|block| block.id).collect();
        let has_shards = AtomicBool::new(found.iter().any(|block| block.id.is_shard()));
        let blocks = found.into_iter().map(|block| (block.id, Arc::new(block)));
        Store {
            drives: Arc::new(RwLock::new(drives)),
            rearranged: watch::Sender::new(()),
            abandoned: Mutex::default(),
            metrics: Metrics::default(),
            opened: OpenFiles::new(),
            buffers: Arc::default(),
            changed: Mutex::new(changed),
            damages: AtomicU64::new(0),
            incoming: Mutex::default(),
            blocks: RwLock::new(blocks.collect()),
            refused: Mutex::new(LruCache::new(REFUSED_MAX)),
            has_shards,
            filesystem: filesystem.map_or_else(OnceLock::new, OnceLock::from),
            pace,
            choosing: Mutex::default(),
            read: Mutex::default(),
            clock,
        }
    }

    /// Sets the file system id once. No block can be created before that.
    pub(crate) fn join(&self, filesystem: FilesystemId) {
        let joined = self.filesystem.get_or_init(|| filesystem);
        assert_eq!(*joined, filesystem, "a minion has one file system");
    }

    /// The present drives.
    pub(crate) fn drives(&self) -> Vec<Arc<Drive>> {
        self.drives.read().clone()
    }

    /// The list that follows each change of the drives.
    pub(crate) fn shared_drives(&self) -> Drives {
        Arc::clone(&self.drives)
    }

    /// Whether a block without a replica here may still be readable through a shard.
    pub(crate) fn has_shards(&self) -> bool {
        self.has_shards.load(Ordering::Relaxed)
    }

    /// Looks up a local block.
    pub(crate) fn block(&self, id: BlockId) -> Option<Arc<Block>> {
        self.blocks.read().get(&id).cloned()
    }

    /// Returns the state of a local replica on a drive in service.
    pub(crate) fn replica(&self, id: BlockId) -> Option<ReplicaState> {
        let block = self.block(id)?;
        block.in_service().ok()?;
        block.replica()
    }

    /// All replicas on drives in service, in the order of their ids.
    pub(crate) fn replicas(&self) -> Vec<ReplicaState> {
        let blocks: Vec<_> = self.blocks.read().values().cloned().collect();
        let in_service = blocks.iter().filter(|block| block.in_service().is_ok());
        let mut replicas: Vec<_> = in_service.filter_map(|block| block.replica()).collect();
        replicas.sort_unstable_by_key(|replica| replica.block);
        replicas
    }

    /// The blocks on a drive.
    pub(crate) fn blocks_on(&self, drive: &Arc<Drive>) -> Vec<BlockId> {
        let blocks = self.blocks.read();
        let there = blocks.values().filter(|b| Arc::ptr_eq(&b.drive, drive));
        there.map(|block| block.id).collect()
    }

    /// The number of times a replica was found damaged since the store was opened.
    pub(crate) fn damages(&self) -> u64 {
        self.damages.load(Ordering::Relaxed)
    }

    /// Returns the damaged blocks on a drive, sorted by id.
    pub(crate) fn damaged_on(&self, drive: &Arc<Drive>) -> Vec<BlockId> {
        if self.damages() == 0 {
            return Vec::new();
        }
        let blocks = self.blocks.read();
        let there = blocks.values().filter(|b| Arc::ptr_eq(&b.drive, drive));
        let damaged = there.filter(|block| block.is_damaged());
        let mut damaged: Vec<BlockId> = damaged.map(|block| block.id).collect();
        damaged.sort_unstable();
        damaged
    }

    /// Dequeues at most `max` replicas that changed without an order.
    pub(crate) fn take_changed(&self, max: usize) -> Vec<BlockId> {
        let mut changed = self.changed.lock();
        let taken: Vec<_> = changed.iter().copied().take(max).collect();
        for block in &taken {
            changed.remove(block);
        }
        taken
    }

    /// Requeues changes that could not be reported.
    pub(crate) fn requeue_changed(&self, blocks: impl IntoIterator<Item = BlockId>) {
        self.changed.lock().extend(blocks);
    }

    /// Records a program's read, which keeps the block from counting as cold.
    pub(crate) fn note_read(&self, id: BlockId) {
        let mut read = self.read.lock();
        if read.len() < REPORT_PAGE_MAX && !id.is_shard() {
            read.insert(id);
        }
    }

    /// Takes the local copies that programs have read since the last call.
    pub(crate) fn take_read(&self) -> Vec<BlockId> {
        let read = std::mem::take(&mut *self.read.lock());
        read.into_iter()
            .filter(|id| self.block(*id).is_some())
            .collect()
    }

    /// Builds the file header of a new block.
    pub(super) fn header(
        &self,
        block: BlockId,
        session: SessionId,
    ) -> Result<BlockHeader, BlockError> {
        let not_yet = || BlockError::Unavailable("no master has registered this minion yet".into());
        Ok(BlockHeader {
            filesystem: *self.filesystem.get().ok_or_else(not_yet)?,
            block,
            session,
            created: self.clock.wall(),
        })
    }

    /// Bars a block from creation, because its writer is fenced or it was dropped.
    pub(crate) fn bar_creation(&self, id: BlockId) {
        self.refused.lock().put(id, ());
    }

    /// Removes the entry of a block whose first append never arrived.
    pub(crate) fn forget_unmade(&self, block: &Arc<Block>) {
        let mut blocks = self.blocks.write();
        if block.drop_if_unwritten() {
            blocks.remove(&block.id);
        }
    }

    /// Inserts a block and returns the entry that it replaces.
    pub(super) fn put(&self, block: &Arc<Block>) -> Option<Arc<Block>> {
        self.has_shards
            .fetch_or(block.id.is_shard(), Ordering::Relaxed);
        self.blocks.write().insert(block.id, Arc::clone(block))
    }

    /// Whether `block` is the current entry for its id.
    pub(super) fn has(&self, block: &Arc<Block>) -> bool {
        let blocks = self.blocks.read();
        let here = blocks.get(&block.id);
        here.is_some_and(|here| Arc::ptr_eq(here, block))
    }

    /// Removes the entry of a dropped block.
    pub(super) fn forget(&self, block: &Arc<Block>) {
        let mut blocks = self.blocks.write();
        if let Entry::Occupied(here) = blocks.entry(block.id)
            && Arc::ptr_eq(here.get(), block)
        {
            here.remove();
        }
    }
}

/// Runs a blocking job on a drive's threads and waits for its result.
pub(crate) async fn on_drive<T: Send + 'static>(
    drive: &Drive,
    block: BlockId,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, BlockError> {
    let (answer, answered) = oneshot::channel();
    let queued = drive.threads.submit(move || {
        // The caller may have cancelled.
        let _ = answer.send(job());
    });
    queued.map_err(|_| BlockError::Unavailable("the disk queue is full".into()))?;
    answered.await.map_err(|_| BlockError::DiskFailed(block))
}
