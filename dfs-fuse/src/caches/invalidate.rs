//! Invalidates the kernel's cached attributes, pages and directory entries.
//!
//! Attributes are invalidated inline: that notification takes no lock that an operation could hold.
//! Page invalidation waits for page locks, and entry invalidation for the directory lock. Both run
//! on separate threads, never on a request thread.
//!
//! The kernel applies an entry or setattr reply later, in the calling thread. An invalidation therefore
//! waits for that thread (see `replied`). The kernel itself discards a getattr reply that an invalidation
//! overtook (see `looks`).

mod names;
mod sizes;

use super::{
    entries::Job,
    fills::Appenders,
    kernel::{self, Call, Kernel, Wait, drain},
    looks::{Asks, BufferedWrite, RequestTracker, TrackedRequest},
    places::Places,
    replied::{APPLY_DELAY, Proof, Replied},
};
use crate::{top, wakeups::Handoff};
use dfs_client::CacheHolder;
use dfs_proto::{extent::FileRange, id::InodeId, name::Name, session::Recall};
use fuser::Notifier;
use futures::{
    future::{BoxFuture, OptionFuture, join_all},
    stream::{BoxStream, unfold},
};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, HashSet},
    fs::File,
    io,
    iter::repeat,
    sync::{Arc, OnceLock},
    thread,
    time::Duration,
};
use tokio::{
    runtime::Handle,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// The whole file.
const ALL: FileRange = FileRange {
    start: 0,
    end: u64::MAX,
};

/// A negative offset invalidates only the attributes.
const ATTRIBUTES_ONLY: i64 = -1;

/// Maximum wait of an open for reads. The kernel then drops the pages itself.
const READS_WAIT: Duration = Duration::from_secs(1);

/// Maximum wait for a page of a listing. A readdir into a mapping holds one during its page fault, and that may be
/// waiting for the recall.
const LISTING_WAIT: Duration = Duration::from_secs(1);

/// Sends invalidations to the kernel. Clones share all state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Invalidator {
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    kernel: OnceLock<Kernel>,
    handoff: OnceLock<Arc<Handoff>>,
    /// The expiries of entries in progress.
    jobs: Mutex<Vec<Arc<Job>>>,
    appenders: Appenders,
    /// The inodes whose pages a thread is invalidating, and whether it must do so again. Each has its
    /// own thread, because a read can block it for hours.
    pages: Mutex<HashMap<InodeId, bool>>,
    stopped: CancellationToken,
    /// The file of each truncation in progress.
    resizing: Mutex<Vec<InodeId>>,
    places: Mutex<Places>,
    moving: tokio::sync::Notify,
    recent: Mutex<Replied>,
    looks: RequestTracker,
    /// Held shared from the choice of a size until the kernel has it.
    raising: tokio::sync::RwLock<()>,
}

impl Invalidator {
    /// Attaches the notifier. Call this in the runtime.
    pub(crate) fn start(
        &self,
        notifier: Notifier,
        device: &File,
        handoff: Arc<Handoff>,
    ) -> io::Result<()> {
        self.shared.handoff.get_or_init(|| handoff);
        let kernel = Kernel {
            notifier,
            device: device.try_clone()?,
            runtime: Handle::current(),
        };
        self.shared.kernel.get_or_init(|| kernel);
        Ok(())
    }

    /// Stops the threads.
    pub(crate) fn stop(&self) {
        self.shared.stopped.cancel();
    }

    pub(crate) fn appenders(&self) -> &Appenders {
        &self.shared.appenders
    }

    /// Records a request that `thread` waits for.
    pub(crate) fn note_request(&self, thread: u32, proof: Proof) {
        self.shared.looks.threads.note(thread, proof);
    }

    /// Tracks a getattr or read request until the guard is dropped.
    pub(crate) fn looks(&self, inode: InodeId, asks: Asks) -> TrackedRequest {
        self.shared.looks.begin(inode, asks)
    }

    /// Records that an open will invalidate the file's pages. `alone` means that no other handle is
    /// open.
    pub(crate) fn drops_pages(&self, inode: InodeId, alone: bool) {
        self.shared.looks.opens(inode, alone);
        if alone {
            self.no_write_in_flight(inode);
        }
    }

    /// Registers a write through the page cache.
    pub(crate) fn buffered_write(&self, inode: InodeId) -> BufferedWrite {
        self.shared.looks.buffered_write(inode)
    }

    /// Notes that the kernel is not writing to the file, so no earlier read races with a write.
    pub(crate) fn no_write_in_flight(&self, inode: InodeId) {
        self.shared.looks.discard_fills(inode, ALL);
    }

    /// Whether the page invalidation of another open may still be pending.
    pub(crate) fn is_opening(&self, inode: InodeId) -> bool {
        self.shared.looks.is_opening(inode)
    }

    /// Records that the kernel has processed an open reply that invalidates the pages.
    pub(crate) fn note_begun(&self, inode: InodeId) {
        self.shared.looks.note_begun(inode);
    }

    /// Invalidates the range of a write before its reply. `may_hold` returns whether the write
    /// itself may have pages locked.
    pub(crate) async fn written(
        &self,
        inode: InodeId,
        range: FileRange,
        may_hold: impl Fn() -> bool,
    ) {
        self.shared.looks.note_invalidation(inode);
        let mut call = self.shared.invalidate_range(inode, range);
        while !call.completes().await {
            // A page that the write itself locks has no valid data.
            if !self.shared.looks.holds(inode, range) && may_hold() {
                return;
            }
        }
    }

    /// Returns the file's page invalidation count, or `None` just after an invalidation. The count
    /// jumps if the file's record was evicted.
    pub(crate) fn pages_dropped(&self, inode: InodeId) -> Option<u64> {
        self.shared.looks.pages_dropped(inode)
    }

    /// Invalidates the attributes of `inode` synchronously.
    pub(crate) fn attributes(&self, inode: InodeId) {
        self.shared.notify_attributes(inode);
    }

    /// Invalidates a directory's cached listing after the kernel has applied the last reply.
    pub(crate) async fn list_soon(self, directory: InodeId) {
        tokio::time::sleep(APPLY_DELAY).await;
        self.listing(directory).await;
    }

    /// Invalidates a directory's cached listing.
    pub(crate) async fn listing(&self, directory: InodeId) {
        self.shared.invalidate_listings(vec![directory]).await;
    }

    /// Queues an invalidation of the pages and attributes of `inode`.
    pub(crate) fn pages(&self, inode: InodeId) {
        if self.shared.pages.lock().insert(inode, true).is_some() {
            return;
        }
        let shared = self.shared.clone();
        let thread = thread::Builder::new().name("forget-pages".to_owned());
        if let Err(error) = thread.spawn(move || shared.page_loop(inode)) {
            self.shared.pages.lock().remove(&inode);
            tracing::error!(%inode, "no thread invalidates the pages; reads may be stale: {error}");
        }
    }

    /// Invalidates the pages and attributes of `inode`, waiting for reads in flight. No such read may
    /// depend on the caller.
    pub(crate) async fn pages_now(&self, inode: InodeId) {
        let shared = self.shared.clone();
        let mut call = Call::start(move || shared.notify_file(inode), || {});
        while !call.completes().await {}
    }

    /// Like [`Invalidator::pages_now`], but does not wait for a write that holds pages. Returns
    /// whether all pages were invalidated.
    pub(crate) async fn pages_but_written(&self, inode: InodeId) -> bool {
        let invalidated = self.forget_bytes(inode, ALL).await;
        if invalidated {
            self.shared.looks.note_begun(inode);
        }
        invalidated
    }
}

impl CacheHolder for Invalidator {
    fn forget(&self, recalls: Vec<Recall>, places: Vec<(InodeId, Name)>) -> BoxFuture<'static, ()> {
        recalls.iter().for_each(|recall| self.note_recall(recall));
        let shared = self.shared.clone();
        Box::pin(async move {
            let files = recalls.iter().filter(|recall| recall.content);
            let asked = files.map(|recall| shared.looks.settle(recall.inode));
            join_all(asked).await;
            let inodes = recalls.iter().map(|recall| recall.inode);
            let inodes = HashSet::from_iter(inodes.chain(places.iter().map(|place| place.0)));
            shared.follow_replies(&recalls, &inodes).await;
            shared.forget(&recalls, &places).await;
        })
    }

    fn note_shared(&self, directory: InodeId) -> bool {
        let entries = &mut self.shared.recent.lock().entries;
        entries.note_shared(directory, Instant::now())
    }

    fn settle(&self, inode: InodeId) -> BoxFuture<'static, ()> {
        let looks = self.shared.looks.clone();
        Box::pin(async move { looks.settle(inode).await })
    }

    fn forget_bytes(&self, inode: InodeId, range: FileRange) -> BoxFuture<'static, bool> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let (mut call, since) = (shared.drop_range(inode, range), Instant::now());
            while !call.completes().await {
                if !shared.looks.holds(inode, range) {
                    return false;
                }
                if since.elapsed() >= READS_WAIT {
                    kernel::note_expiry(Wait::Reads);
                    return false;
                }
            }
            true
        })
    }

    fn forget_pages(&self, inode: InodeId, range: FileRange) -> BoxStream<'_, bool> {
        let call = self.shared.drop_range(inode, range);
        Box::pin(unfold(call, move |mut call| async move {
            let is_blocked = !call.completes().await;
            is_blocked.then(|| (self.shared.looks.holds(inode, range), call))
        }))
    }

    fn withholds_pages(&self, inode: InodeId) -> bool {
        self.shared.resizing.lock().contains(&inode)
    }

    fn forget_all(
        &self,
        inodes: Vec<InodeId>,
        names: Vec<(InodeId, Vec<Name>)>,
    ) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let replies = shared.recent.lock().receivers(|_| true);
            tokio::time::sleep(APPLY_DELAY).await;
            shared.until_applied(replies).await;
            inodes
                .into_iter()
                .for_each(|inode| shared.notify_attributes(inode));
            let listed = names.iter().map(|(parent, _)| *parent).collect();
            shared.invalidate_listings(listed).await;
            (names.into_iter()).for_each(|(parent, names)| shared.expire(parent, names));
        })
    }

    fn expiring_names(&self) -> Vec<(InodeId, Name)> {
        let jobs = self.shared.jobs.lock();
        let places = |job: &Arc<Job>| Vec::from_iter(repeat(job.parent).zip(job.names.clone()));
        jobs.iter().flat_map(places).collect()
    }

    fn until_names_expired(&self) -> BoxFuture<'static, ()> {
        let shared = self.shared.clone();
        Box::pin(async move { shared.until_expired(|_| true).await })
    }

    fn forget_attributes(&self, inode: InodeId) {
        self.attributes(inode);
    }

    fn forget_content(&self, inode: InodeId) {
        self.pages(inode);
    }

    fn deliver_releases(&self) -> BoxFuture<'static, ()> {
        Box::pin(drain(self.shared.handoff.get().cloned()))
    }

    fn begins_anew(&self, inode: InodeId) {
        self.shared.looks.begins_anew(inode);
    }

    fn forget_name(&self, parent: InodeId, name: &Name) {
        self.forget_names(parent, vec![name.clone()]);
    }

    fn forget_names(&self, parent: InodeId, names: Vec<Name>) {
        self.shared.expire(parent, names);
    }
}

impl Shared {
    /// Waits until the kernel has applied the replies about `inodes`.
    async fn follow_replies(&self, recalls: &[Recall], inodes: &HashSet<InodeId>) {
        let (replies, unobserved) = {
            let (recent, now) = (self.recent.lock(), Instant::now());
            let until = |inode: &InodeId| recent.unobserved_until(*inode, now);
            let replies = recent.receivers(|inode| inodes.contains(&inode));
            (replies, inodes.iter().filter_map(until).max())
        };
        if replies.iter().any(|(one, _)| !self.has_applied(*one)) {
            // A thread that polls the cache now sends a request, which is the quickest proof.
            (recalls.iter()).for_each(|recall| self.notify_attributes(recall.inode));
        }
        self.until_applied(replies).await;
        OptionFuture::from(unobserved.map(sleep_until)).await;
    }

    /// Invalidates the recalled attributes, listings and entries.
    async fn forget(self: &Arc<Self>, recalls: &[Recall], places: &[(InodeId, Name)]) {
        for recall in recalls {
            self.notify_attributes(recall.inode);
            if recall.whole || !recall.names.is_empty() {
                self.expire(recall.inode, recall.names.clone());
                self.invalidate_listings(vec![recall.inode]).await;
            }
        }
        // Force a lookup, because the kernel checks a setattr against its cached owner.
        (places.iter()).for_each(|(parent, name)| self.expire(*parent, vec![name.clone()]));
        // An earlier job may have taken over a recalled entry.
        self.until_expired(|job| {
            let is_in_job = |name| job.names.contains(name);
            let mut there = recalls.iter().filter(|recall| recall.inode == job.parent);
            there.any(|recall| recall.whole || recall.names.iter().any(is_in_job))
                || (places.iter()).any(|(parent, name)| *parent == job.parent && is_in_job(name))
        })
        .await;
    }

    fn page_loop(&self, inode: InodeId) {
        loop {
            let mut pages = self.pages.lock();
            if self.stopped.is_cancelled() || pages.insert(inode, false) != Some(true) {
                pages.remove(&inode);
                return;
            }
            drop(pages);
            self.notify_file(inode);
        }
    }

    /// Like [`Shared::invalidate_range`], and counts the invalidation.
    fn drop_range(self: &Arc<Self>, inode: InodeId, range: FileRange) -> Call {
        self.looks.note_invalidation(inode);
        self.looks.drops(inode);
        self.invalidate_range(inode, range)
    }

    fn invalidate_range(self: &Arc<Self>, inode: InodeId, range: FileRange) -> Call {
        let (shared, looks) = (self.clone(), self.looks.clone());
        // An abandoned invalidation may drop pages that are written later.
        let late = move || looks.drops(inode);
        Call::start(move || shared.notify_range(inode, range), late)
    }

    /// Invalidates a range of pages, and the attributes.
    fn notify_range(&self, inode: InodeId, range: FileRange) {
        let offset = i64::try_from(range.start).unwrap_or(i64::MAX);
        // A length of 0 extends to the end of the file.
        let length = match range.end {
            u64::MAX => 0,
            _ => i64::try_from(range.len()).unwrap_or(0),
        };
        let last_read = self.looks.last_read();
        self.notify_inode(inode, offset, length);
        self.looks.discard_reads(inode, last_read, range);
    }

    fn notify_attributes(&self, inode: InodeId) {
        self.looks.note_invalidation(inode);
        self.notify_inode(inode, ATTRIBUTES_ONLY, 0);
    }

    /// Invalidates directory pages and attributes, in the background after [`LISTING_WAIT`].
    async fn invalidate_listings(self: &Arc<Self>, directories: Vec<InodeId>) {
        let shared = self.clone();
        let notify = move || {
            directories
                .iter()
                .for_each(|one| shared.notify_listing(*one))
        };
        let (mut call, until) = (Call::start(notify, || {}), Instant::now() + LISTING_WAIT);
        while !call.completes().await {
            if Instant::now() >= until {
                return kernel::note_expiry(Wait::Listing);
            }
        }
    }

    fn notify_listing(&self, directory: InodeId) {
        self.looks.note_invalidation(directory);
        self.notify_inode(directory, 0, 0);
    }

    /// Invalidates all pages, and the attributes.
    fn notify_file(&self, inode: InodeId) {
        self.looks.note_invalidation(inode);
        self.looks.drops(inode);
        self.notify_range(inode, ALL);
        // Record it again, because the call may have blocked for a long time.
        self.looks.drops(inode);
    }

    fn notify_inode(&self, inode: InodeId, offset: i64, length: i64) {
        let Some(kernel) = self.kernel.get() else {
            return;
        };
        // ENOENT: the kernel has evicted the inode. ENODEV: the mount has ended.
        if let Err(error) = kernel
            .notifier
            .inval_inode(top::number(inode), offset, length)
        {
            tracing::trace!(%inode, "inode invalidation failed: {error}");
        }
    }
}
