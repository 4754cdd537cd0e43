//! A program that maps one file, with a model of its kernel's page cache.

use super::{open, tapped::Tapped};
use dfs_client::{CacheHolder, Dfs, Error, Journal, OpenFile, Settings, Successor};
use dfs_proto::{extent::FileRange, id::InodeId, name::Name, session::Recall, wire::Keyring};
use futures::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout;
use tokio_util::sync::DropGuard;

pub(super) const PAGE: usize = 4096;
pub(super) const SECOND: Duration = Duration::from_secs(1);

/// The bytes of each cached page by its offset, and whether they are dirty.
type Pages = BTreeMap<usize, (Vec<u8>, bool)>;

/// A kernel that maps one file.
#[derive(Debug, Default, Clone)]
pub(super) struct Kernel {
    file: Arc<Mutex<Option<Arc<OpenFile>>>>,
    pub(super) pages: Arc<tokio::sync::Mutex<Pages>>,
    /// Invalidations wait for this lock.
    pub(super) stall: Arc<tokio::sync::Mutex<()>>,
    /// Whether the first page is locked for a slow write-back. No other page is cached then.
    pub(super) is_laundering: Arc<Mutex<bool>>,
}

impl Kernel {
    pub(super) async fn write_back(&self, drops: bool) {
        let (mut pages, file) = (self.pages.lock().await, self.file.lock().clone());
        for (at, (bytes, is_dirty)) in pages.iter_mut() {
            if std::mem::take(is_dirty) {
                let file = file.as_ref().unwrap();
                file.write_back(*at as u64, bytes, false).await.unwrap();
            }
        }
        pages.retain(|_, _| !drops);
    }
}

impl CacheHolder for Kernel {
    fn forget(&self, _: Vec<Recall>, _: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn settle(&self, _: InodeId) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn forget_bytes(&self, _: InodeId, range: FileRange) -> BoxFuture<'static, bool> {
        let kernel = self.clone();
        Box::pin(async move {
            if *kernel.is_laundering.lock() {
                return range.start >= PAGE as u64;
            }
            drop(kernel.stall.lock().await);
            kernel.write_back(true).map(|()| true).await
        })
    }

    fn forget_all(&self, _: Vec<InodeId>, _: Vec<(InodeId, Vec<Name>)>) -> BoxFuture<'static, ()> {
        async {}.boxed()
    }

    fn forget_attributes(&self, _: InodeId) {}

    fn forget_content(&self, _: InodeId) {}

    fn begins_anew(&self, _: InodeId) {}

    fn forget_name(&self, _: InodeId, _: &Name) {}
}

/// A program with a mapping, on a client of its own.
pub(super) struct Program {
    pub(super) dfs: Option<Dfs>,
    pub(super) journal: Journal,
    pub(super) kernel: Kernel,
    pub(super) file: Arc<OpenFile>,
}

impl Program {
    pub(super) async fn with_buffer(cluster: &Tapped, inode: InodeId, dirty_bytes: u64) -> Program {
        let program =
            Program::start(cluster, dirty_bytes, async |dfs| open(dfs, inode).await).await;
        program.file.record_writes();
        program
    }

    pub(super) async fn reader(cluster: &Tapped, inode: InodeId) -> Program {
        Program::start(cluster, 1 << 20, async |dfs| {
            dfs.getattr(inode).await.unwrap();
            dfs.open_to_read(inode).await.unwrap().file
        })
        .await
    }

    /// The client has no read cache, so that each byte must come from a minion.
    async fn start(
        cluster: &Tapped,
        dirty_bytes: u64,
        open: impl AsyncFn(&Dfs) -> Arc<OpenFile>,
    ) -> Program {
        let settings = Settings {
            cache_bytes: 0,
            dirty_bytes,
            ..cluster.settings()
        };
        let kernel = Kernel::default();
        let clock = cluster.cluster.clock.clone();
        let (journal, holder) = (Journal::create().unwrap(), Arc::new(kernel.clone()));
        let dfs =
            Dfs::connect_with_journal(settings, clock, holder, Keyring::default(), journal.clone());
        let dfs = dfs.await.unwrap();
        let file = open(&dfs).await;
        file.record(0);
        *kernel.file.lock() = Some(file.clone());
        Program {
            dfs: Some(dfs),
            journal,
            kernel,
            file,
        }
    }

    pub(super) async fn hand_over(&self) {
        let handover = self.dfs.as_ref().unwrap().prepare_handover().await;
        handover.sync().await.unwrap();
        handover.finish().await.unwrap();
    }

    /// Continues with the same kernel in a new client. That invalidates no page until the guard is dropped.
    pub(super) async fn succeed(&mut self, cluster: &Tapped) -> DropGuard {
        let file = self.journal.file().unwrap().try_clone().unwrap();
        self.journal = Journal::open(file).unwrap();
        let successor = Successor::new(
            cluster.settings(),
            cluster.cluster.clock.clone(),
            Arc::new(self.kernel.clone()),
            Keyring::default(),
            self.journal.clone(),
        );
        let mut resumed = successor.unwrap().resume(None).await.unwrap();
        assert!(!resumed.has_new_session);
        (self.dfs, self.file) = (Some(resumed.dfs), resumed.handles.remove(0).0);
        self.file.record_writes();
        self.file.record(0);
        self.journal.commit();
        *self.kernel.file.lock() = Some(self.file.clone());
        resumed.detached
    }

    /// Reads the page at `start` unless it is cached.
    pub(super) async fn fault(&self, start: usize) {
        if !self.kernel.pages.lock().await.contains_key(&start) {
            let bytes = self.file.read_kept(start as u64, 4096).await.unwrap();
            self.kernel
                .pages
                .lock()
                .await
                .insert(start, (bytes.to_vec(), false));
        }
    }

    pub(super) async fn store(&self, at: usize, byte: u8) {
        let start = at / PAGE * PAGE;
        self.fault(start).await;
        let mut pages = self.kernel.pages.lock().await;
        let (bytes, is_dirty) = pages.get_mut(&start).unwrap();
        (bytes[at - start], *is_dirty) = (byte, true);
    }

    /// Like [`Program::msync`], without its wait for the invalidations of other clients.
    pub(super) async fn commit(&self) -> Result<(), Error> {
        self.kernel.write_back(false).await;
        self.file.flush().await
    }

    /// Loads a byte through the mapping.
    pub(super) async fn load(&self, at: usize) -> u8 {
        self.fault(at / PAGE * PAGE).await;
        self.kernel.pages.lock().await[&(at / PAGE * PAGE)].0[at % PAGE]
    }

    pub(super) async fn msync(&self) -> Result<(), Error> {
        self.kernel.write_back(false).await;
        self.file.fsync().await
    }
}

pub(super) async fn pass(time: Duration) {
    let _ = timeout(time, std::future::pending::<()>()).await;
}
