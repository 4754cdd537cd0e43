//! Gives the kernel directory entries, and takes them back.
//!
//! A thread asks the kernel to expire the entries, which takes their directory's lock. A recall waits until that
//! is done, or until the entries have timed out. The second event needs no lock, so no recall depends on a change
//! of this mount (L3).

use super::{Invalidator, Shared};
use crate::caches::{
    entries::Job,
    kernel::{self, Wait},
    places::{Place, Places},
    replied::{APPLY_DELAY, Proof, Receiver},
};
use dfs_host::procfs;
use dfs_proto::{attr::FileKind, id::InodeId, name::Name, session::Recall};
use fuser::InitFlags;
use parking_lot::MutexGuard;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

/// A recall that has waited this long for a timeout makes the mount cache fewer names.
const STALL: Duration = Duration::from_millis(100);

impl Invalidator {
    /// Records the capabilities that the kernel offers.
    pub(crate) fn negotiate(&self, offered: InitFlags) {
        let can_expire = offered.contains(InitFlags::FUSE_HAS_EXPIRE_ONLY);
        self.shared.recent.lock().entries.can_expire = can_expire;
        if !can_expire {
            tracing::info!("this kernel cannot expire cached names, so path lookups are slower");
        }
    }

    /// Begins the record of an entry or setattr reply to the current request. Unlike a getattr reply, the
    /// kernel applies it even after a concurrent invalidation.
    pub(crate) fn note_reply(&self, inodes: impl IntoIterator<Item = InodeId>) {
        let (threads, now) = (&self.shared.looks.threads, Instant::now());
        let (receiver, mut recent) = (threads.caller(), self.shared.recent.lock());
        recent.begin(
            receiver,
            |other| threads.pending_ticks(other).is_some(),
            now,
        );
        (inodes.into_iter()).for_each(|inode| recent.note_inode(receiver, inode, now));
    }

    /// Adds an inode to the reply to a listing. Its thread may sleep, or send a read for a page fault, before
    /// it has applied the reply.
    pub(crate) fn note_listed(&self, inode: InodeId) {
        let (mut recent, now) = (self.shared.recent.lock(), Instant::now());
        for receiver in [self.shared.looks.threads.caller(), Receiver::default()] {
            recent.note_inode(receiver, inode, now);
        }
    }

    /// Adds an entry to the current reply, and returns its timeout. The entry's lease lasts for `left`.
    pub(crate) fn grant(
        &self,
        place: (InodeId, &Name),
        kind: Option<FileKind>,
        left: Duration,
    ) -> Duration {
        let (mut recent, now) = (self.shared.recent.lock(), Instant::now());
        let timeout = recent.entries.timeout((place.0, kind), left, now);
        recent.note_entry(self.shared.looks.threads.caller(), place, timeout, now);
        timeout
    }

    /// Records a rename or an exchange. The kernel moves its entries with their timeouts.
    pub(crate) fn note_moved(&self, places: [(InodeId, &Name); 2]) {
        // This ends the record of the thread's last lookup, which may have granted one of the entries.
        self.note_reply([]);
        let (mut recent, now) = (self.shared.recent.lock(), Instant::now());
        let deadlines = places.map(|(parent, name)| recent.entries.take(parent, name, now));
        if let Some(until) = deadlines.into_iter().flatten().max() {
            for (parent, name) in places {
                recent.entries.put(parent, name, until, now);
            }
        }
    }

    /// Whether all entry invalidations so far are complete.
    pub(crate) fn has_no_names(&self) -> bool {
        self.shared.jobs.lock().is_empty()
    }
}

impl Shared {
    /// Whether a receiver has applied its reply. A reply wakes its thread, which neither sends a request
    /// nor sleeps interruptibly before it has applied the reply.
    pub(super) fn has_applied(&self, receiver: Receiver) -> bool {
        self.looks.threads.has(receiver, Proof::Applied)
            || receiver.thread().and_then(procfs::state) == Some('S')
    }

    /// Waits until the receivers have applied the replies that were sent at these times.
    pub(super) async fn until_applied(&self, replies: Vec<(Receiver, Instant)>) {
        let threads = &self.looks.threads;
        for (receiver, sent) in replies {
            // A thread in an uninterruptible sleep gives no proof, and may be waiting for the recall.
            let proven = threads.until(|| self.has_applied(receiver));
            let _ = timeout_at(sent + APPLY_DELAY, proven).await;
            threads.until_has_run(receiver).await;
            self.recent.lock().note_applied(receiver, Instant::now());
        }
    }

    /// Begins to expire those of the entries that the kernel may have.
    pub(super) fn expire(self: &Arc<Self>, parent: InodeId, mut names: Vec<Name>) {
        let (mut recent, now, mut last) = (self.recent.lock(), Instant::now(), None);
        names.retain(|name| {
            let until = recent.entries.take(parent, name, now);
            last = last.max(until);
            until.is_some()
        });
        let Some(until) = last else {
            return;
        };
        let job = Arc::new(Job {
            parent,
            names,
            until,
            done: CancellationToken::new(),
        });
        // Under the first lock, so that a recall finds each entry either in its record or in a job.
        self.jobs.lock().push(job.clone());
        drop(recent);
        if let Some(kernel) = self.kernel.get() {
            let shared = self.clone();
            kernel.runtime.spawn_blocking(move || shared.run(&job));
        }
    }

    fn run(&self, job: &Arc<Job>) {
        let kernel = self.kernel.get().expect("has started the job");
        for name in job.names.iter().take_while(|_| Instant::now() < job.until) {
            // ENOENT: the kernel has evicted the name. ENODEV: the mount has ended.
            if let Err(error) = kernel.expire(job.parent, name) {
                tracing::trace!(parent = %job.parent, "entry invalidation failed: {error}");
            }
        }
        self.jobs.lock().retain(|other| !Arc::ptr_eq(other, job));
        job.done.cancel();
    }

    /// Waits until the kernel no longer uses the entries of the selected jobs.
    pub(super) async fn until_expired(&self, is_meant: impl Fn(&Job) -> bool) {
        let jobs = Vec::from_iter(self.jobs.lock().iter().filter(|job| is_meant(job)).cloned());
        let (since, mut has_timed_out) = (Instant::now(), false);
        for job in jobs {
            let timed_out = job.done.run_until_cancelled(sleep_until(job.until));
            has_timed_out |= timed_out.await.is_some();
        }
        if has_timed_out && since.elapsed() >= STALL {
            kernel::note_expiry(Wait::Names);
            self.recent.lock().entries.note_all_shared(Instant::now());
        }
    }
}

impl Invalidator {
    pub(crate) fn places(&self) -> MutexGuard<'_, Places> {
        self.shared.places.lock()
    }

    /// Records the directory that a thread's lookup has found, if any. Call this before the reply.
    pub(crate) fn note_lookup(&self, thread: u32, place: Place, found: Option<InodeId>) {
        let (parent, kernel) = (place.0, self.shared.kernel.get());
        let is_cached = || {
            kernel
                .zip(found)
                .is_some_and(|(kernel, inode)| kernel.has(inode))
        };
        if self.places().look_up(thread, place, found, is_cached) {
            found
                .into_iter()
                .chain([parent])
                .for_each(|inode| self.attributes(inode));
        }
    }

    pub(super) fn note_recall(&self, recall: &Recall) {
        if self.places().recall(recall) {
            self.shared.moving.notify_one();
        }
    }

    /// Returns when another mount may be moving a directory.
    pub(crate) async fn moving(&self) {
        self.shared.moving.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::caches::entries::TIMEOUT_MAX;
    use dfs_client::{CacheHolder, Program};
    use tokio::time::advance;

    const DIRECTORY: InodeId = InodeId(7);

    /// Returns an invalidator without a kernel, so no job ends, as in a locked directory.
    fn locked() -> (Invalidator, Name) {
        let invalidator = Invalidator::default();
        invalidator.negotiate(InitFlags::all());
        (invalidator, Name::new(b"name").expect("a name"))
    }

    fn look_up(invalidator: &Invalidator, name: &Name) -> Duration {
        invalidator.note_reply([DIRECTORY]);
        invalidator.grant((DIRECTORY, name), None, Duration::MAX)
    }

    async fn recall_time(invalidator: &Invalidator, name: &Name) -> Duration {
        let since = Instant::now();
        let places = vec![(DIRECTORY, name.clone())];
        invalidator.forget(Vec::new(), places).await;
        since.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_recall_in_a_locked_directory_lasts_as_long_as_the_entry_and_only_once() {
        let (invalidator, name) = locked();
        assert_eq!(recall_time(&invalidator, &name).await, Duration::ZERO);
        assert_eq!(look_up(&invalidator, &name), TIMEOUT_MAX);
        advance(TIMEOUT_MAX / 2).await;
        let waited = recall_time(&invalidator, &name).await;
        assert!((TIMEOUT_MAX / 2..TIMEOUT_MAX).contains(&waited));
        assert_eq!(look_up(&invalidator, &name), Duration::ZERO);
        assert!(recall_time(&invalidator, &name).await < STALL);
    }

    #[tokio::test(start_paused = true)]
    async fn a_recall_waits_for_an_entry_that_a_rename_has_moved_and_for_an_earlier_job() {
        let (invalidator, name) = locked();
        let target = Name::new(b"target").expect("a name");
        look_up(&invalidator, &name);
        invalidator.note_moved([(DIRECTORY, &name), (DIRECTORY, &target)]);
        invalidator.forget_name(DIRECTORY, &target);
        assert!(recall_time(&invalidator, &target).await >= TIMEOUT_MAX);
    }

    /// The test's own thread gets the reply. It is runnable, and its clock runs far ahead of its processor time.
    #[tokio::test(start_paused = true)]
    async fn a_recall_waits_for_a_thread_that_has_not_run_since_its_reply() {
        let (invalidator, name) = locked();
        let id = nix::unistd::gettid().as_raw().unsigned_abs();
        Program::enter(Some(Program { id, uid: 0, gid: 0 }));
        look_up(&invalidator, &name);
        advance(TIMEOUT_MAX * 60).await;
        assert!(recall_time(&invalidator, &name).await >= TIMEOUT_MAX);
    }
}
