//! State shared by all files of a client: connections, caches and the dirty-byte budget.

use super::bursts::Bursts;
use crate::{
    cache::{Attrs, Demands, Listings, Misses, NegativeCache, Rewrites},
    cache_holder::CacheHolder,
    error::Error,
    link::{Master, Minions, Wait, Waits, ask},
    outbox::Observer,
    read::{Fetcher, Habits, Upcoming, Window},
    settings::Settings,
    write::{Blocks, Buffers, Grants, RedoQueue, Room},
};
use dfs_host::{board::Board, clock::Clock, journal::Journal};
use dfs_proto::{
    id::InodeId,
    session::{BadReplica, Recall},
    time::Timestamp,
    wire::Keyring,
};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{HashSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Notify, Semaphore, mpsc},
    time::timeout,
};

/// Maximum queued bad-replica reports; further ones are dropped.
const BAD_MAX: usize = 256;

/// Maximum concurrent lock waits at the master. They leave a quarter of their link's 8,192 calls to other work.
const LOCK_WAITS_MAX: usize = 6144;

/// State shared by all files.
pub(crate) struct Core {
    pub(crate) settings: Arc<Settings>,
    pub(crate) clock: Arc<dyn Clock>,
    /// Current waits, for diagnostics.
    pub(crate) waits: Waits,
    pub(crate) runtime: Handle,
    pub(crate) master: Arc<Master>,
    pub(crate) minions: Arc<Minions>,
    pub(crate) attrs: Attrs,
    pub(crate) negative_cache: NegativeCache,
    pub(crate) listings: Listings,
    pub(crate) rewrites: Mutex<Rewrites>,
    pub(crate) bursts: Mutex<Bursts>,
    pub(crate) misses: Mutex<Misses>,
    /// The use that programs have lately made of read-ahead.
    pub(crate) habits: Arc<Mutex<Habits>>,
    /// Held shared by cache grants and exclusively by recalls. Granted data thus reaches the cache
    /// holder before its invalidation.
    pub(crate) gate: RwLock<()>,
    /// The receiver of invalidations.
    pub(crate) cache_holder: Arc<dyn CacheHolder>,
    pub(crate) fetcher: Arc<Fetcher>,
    pub(crate) blocks: Arc<Blocks>,
    pub(crate) redo: RedoQueue,
    pub(crate) buffers: Arc<Buffers>,
    pub(crate) grants: Grants,
    /// The dirty-byte budget.
    pub(crate) dirty: Room,
    /// Signals that a writer waits for budget, so dirty files should flush.
    pub(crate) pressed: Notify,
    /// Limits concurrent lock waits.
    pub(crate) lock_waits: Semaphore,
    /// Whether changes may be deferred.
    pub(crate) write_behind: AtomicBool,
    /// A handover is near: the cache holder may cache no metadata, and little work may pile up.
    pub(crate) is_leaving: AtomicBool,
    /// The monotonic time until which the cache holder may use the replies of an earlier process.
    pub(crate) stale_until: Mutex<Duration>,
    /// The next number of a file or handle. No process of this client uses one twice.
    pub(crate) numbers: AtomicU64,
    /// The decisions to acquire inodes.
    pub(crate) demand: Mutex<Demands>,
    /// The acquired files, for read-ahead.
    pub(crate) upcoming: Mutex<Upcoming>,
    /// Held by the acquisition in progress.
    pub(crate) acquiring: Arc<tokio::sync::Mutex<()>>,
    /// Held shared from the choice of inodes to close until the reply, and exclusively by an
    /// acquisition. A close would otherwise end a newer lease (W7).
    pub(crate) closing: tokio::sync::RwLock<()>,
    /// Files with dirty bytes, and since when; oldest first.
    aging: Mutex<VecDeque<(Duration, InodeId)>>,
}

impl Core {
    /// Returns the shared state and the queue of bad replicas to report to the master.
    pub(crate) fn new(
        settings: Settings,
        clock: Arc<dyn Clock>,
        cache_holder: Arc<dyn CacheHolder>,
        keyring: Keyring,
        journal: Journal,
    ) -> Result<(Arc<Core>, mpsc::Receiver<BadReplica>), Error> {
        let settings = Arc::new(settings);
        let runtime = Handle::current();
        let waits = Board::new(clock.clone());
        let master = Master::new(
            settings.clone(),
            clock.clone(),
            waits.clone(),
            keyring.clone(),
            journal,
        )?;
        let master = Arc::new(master);
        let known = master.filesystem();
        let minions = Minions::new(&settings, clock.clone(), known, waits.clone(), keyring);
        let minions = Arc::new(minions);
        let (bad, bad_replicas) = mpsc::channel(BAD_MAX);
        let fetcher = Fetcher::new(minions.clone(), settings.cache_bytes, bad, runtime.clone());
        let blocks = Blocks::new(
            master.clone(),
            minions.clone(),
            runtime.clone(),
            settings.operation_timeout,
        );
        let core = Core {
            attrs: Attrs::new(
                master.lease.clone(),
                master.time.clone(),
                cache_holder.clone(),
            ),
            negative_cache: NegativeCache::new(master.lease.clone()),
            listings: Listings::new(master.lease.clone()),
            rewrites: Mutex::default(),
            bursts: Mutex::default(),
            habits: Arc::default(),
            misses: Mutex::default(),
            gate: RwLock::default(),
            cache_holder,
            fetcher: Arc::new(fetcher),
            blocks,
            redo: RedoQueue::default(),
            buffers: Arc::default(),
            grants: Grants::default(),
            dirty: Room::new(settings.dirty_bytes),
            pressed: Notify::new(),
            lock_waits: Semaphore::new(LOCK_WAITS_MAX),
            write_behind: AtomicBool::new(false),
            is_leaving: AtomicBool::new(false),
            numbers: AtomicU64::new(1),
            stale_until: Mutex::default(),
            demand: Mutex::default(),
            upcoming: Mutex::new(Upcoming::new(settings.read_ahead_bytes)),
            acquiring: Arc::default(),
            closing: tokio::sync::RwLock::default(),
            aging: Mutex::default(),
            settings,
            clock,
            waits,
            runtime,
            master,
            minions,
        };
        Ok((Arc::new(core), bad_replicas))
    }

    /// Invalidates all names and attributes. The future completes when the cache holder has done so too.
    pub(crate) fn forget_names(&self) -> BoxFuture<'static, ()> {
        let (begun, holder) = (self.begin_to_forget_names(), self.cache_holder.clone());
        Box::pin(async move {
            begun.await;
            holder.until_names_expired().await;
        })
    }

    /// Like [`Core::forget_names`], but names may still be expiring in the cache holder at the end.
    pub(crate) fn begin_to_forget_names(&self) -> BoxFuture<'static, ()> {
        let (inodes, names) = {
            let _no_grants = self.gate.write();
            let known = (self.attrs.inodes(), self.attrs.names());
            self.attrs.forget_all();
            self.negative_cache.doubt_all();
            known
        };
        self.cache_holder.forget_all(inodes, names)
    }

    /// Invalidates the recalled entries. The future completes when the cache holder has done so
    /// too.
    ///
    /// The caller invalidates the inodes in `with_bytes` in the cache holder separately.
    pub(crate) fn recalled(
        &self,
        mut recalls: Vec<Recall>,
        with_bytes: &HashSet<InodeId>,
    ) -> impl Future<Output = ()> + use<> {
        let mut places = Vec::new();
        {
            let _no_grants = self.gate.write();
            places.extend(
                recalls
                    .iter()
                    .filter_map(|recall| self.attrs.recall(recall))
                    .flatten(),
            );
            self.attrs.add_names(&mut recalls);
        }
        recalls.retain(|recall| !with_bytes.contains(&recall.inode));
        let holder = self.cache_holder.clone();
        let of_names = (recalls.iter()).filter(|one| !one.whole && !one.names.is_empty());
        let shared = of_names.filter(|one| holder.note_shared(one.inode));
        let rest = Vec::from_iter(shared.map(|one| (one.inode, self.attrs.names_in(one.inode))));
        let forgotten = holder.forget(recalls, places);
        async move {
            forgotten.await;
            // A recall of the whole directory may follow, while a change of this client locks it.
            (rest.into_iter()).for_each(|(directory, names)| holder.forget_names(directory, names));
        }
    }

    /// Reports the lost changes of `inode` to a handle, after a sync.
    pub(crate) async fn report_losses(
        &self,
        inode: InodeId,
        observer: &Mutex<Observer>,
    ) -> Result<(), Error> {
        let lost = &self.master.lost;
        if lost.is_in_doubt(inode) {
            let current = ask!(self.master, "attributes", getattr(inode)).await?;
            lost.refute(&current.answer, current.source.index);
        }
        lost.report(inode, &mut observer.lock(), self.now())
    }

    /// Returns the read-ahead state for a new handle.
    pub(crate) fn window(&self) -> Mutex<Window> {
        let (bytes_max, is_remote) = (self.settings.read_ahead_bytes, self.minions.are_remote());
        Mutex::new(Window::new(bytes_max, is_remote, self.habits.clone()))
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Monotonic time.
    pub(crate) fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The master's time, and this client's monotonic one.
    pub(crate) fn times(&self) -> (Timestamp, Duration) {
        (self.master.now(), self.now())
    }

    /// Reserves dirty-byte budget without waiting; returns whether it succeeded.
    pub(crate) fn try_room(&self, bytes: u32) -> bool {
        self.dirty.try_take(bytes, self.now())
    }

    /// Reserves dirty-byte budget, waiting if necessary.
    pub(crate) async fn room(&self, bytes: u32) -> Result<(), Error> {
        if self.try_room(bytes) {
            return Ok(());
        }
        self.pressed.notify_one();
        let _row = self.waits.write(Wait::Room);
        let after = self.settings.operation_timeout;
        match timeout(after, self.dirty.take(bytes)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(Error::ShutDown),
            Err(_) => Err(Error::TimedOut {
                waited_for: "write buffer space: earlier writes cannot be flushed".to_owned(),
                after,
            }),
        }
    }

    /// Releases dirty-byte budget.
    pub(crate) fn give_back(&self, bytes: u64) {
        // The budget of a client that is leaving shrinks.
        let delivered = match self.is_leaving() {
            true => 0,
            false => self.minions.delivered(),
        };
        self.dirty.give_back(bytes, delivered, self.now());
    }

    /// Records that a file has become dirty.
    pub(crate) fn note_dirty(&self, inode: InodeId) {
        self.aging.lock().push_back((self.now(), inode));
    }

    /// Dequeues the files that have been dirty for `age`. A file reappears only after another
    /// `note_dirty`.
    pub(crate) fn aged(&self, age: Duration) -> Vec<InodeId> {
        let now = self.now();
        let mut aging = self.aging.lock();
        let old = aging.partition_point(|(since, _)| *since + age <= now);
        aging.drain(..old).map(|(_, inode)| inode).collect()
    }
}
