//! Expires the kernel's directory entries on separate threads, because that takes the directory's lock.
//!
//! A recall does not wait for a directory that a local change holds: that change may be waiting for the
//! recalling one. It does wait for a lookup, whose reply needs no other mount's invalidation (L3).

use super::{
    Invalidator, Shared,
    jobs::{Job, NAME_WAIT},
};
use crate::invalidation::{
    call::Sender,
    expiries::{self, Wait},
    queue::Queue,
};
use dfs_proto::{id::InodeId, name::Name};
use std::{sync::Arc, thread, time::Duration};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Replaces [`NAME_WAIT`] while this mount changes another directory or a file. A rename, link or removal
/// that waits for that one's lock holds its own directory without a request. It cannot hold a directory
/// in which a lookup or listing is pending, because those share the directory's lock.
const CHANGING_WAIT: Duration = Duration::from_millis(50);

/// Interval between checks whether a directory is held.
const HELD_POLL: Duration = Duration::from_millis(5);

/// Marks directories as locked by the kernel for an operation of this mount.
#[derive(Debug)]
pub(crate) struct Holds {
    shared: Arc<Shared>,
    directories: Vec<InodeId>,
}

impl Drop for Holds {
    fn drop(&mut self) {
        let mut queue = self.shared.names.queue.lock();
        self.directories.iter().for_each(|one| queue.release(*one));
    }
}

impl Invalidator {
    /// Marks these directories as locked by a local operation, until the guard is dropped.
    pub(crate) fn holds(&self, directories: Vec<InodeId>) -> Holds {
        self.shared
            .edit_names(|queue| directories.iter().for_each(|one| queue.hold(*one)));
        Holds {
            shared: self.shared.clone(),
            directories,
        }
    }

    /// Whether all entry invalidations so far are complete.
    pub(crate) fn has_no_names(&self) -> bool {
        self.shared.names.queue.lock().is_empty()
    }

    /// Stops the threads.
    pub(crate) fn stop(&self) {
        let _queue = self.shared.names.queue.lock();
        self.shared.stopped.cancel();
        self.shared.names.wake.notify_all();
    }
}

impl Shared {
    /// Changes the queue, and starts the threads that it then needs.
    pub(super) fn edit_names(self: &Arc<Self>, edit: impl FnOnce(&mut Queue<Arc<Job>>)) {
        let mut queue = self.names.queue.lock();
        edit(&mut queue);
        self.hire(&mut queue);
    }

    fn hire(self: &Arc<Self>, queue: &mut Queue<Arc<Job>>) {
        while self.is_running() && queue.hires() {
            let shared = self.clone();
            let thread = thread::Builder::new().name("forget-names".to_owned());
            if let Err(error) = thread.spawn(move || shared.name_loop()) {
                tracing::error!("no further thread invalidates names; they may be stale: {error}");
                return queue.lose_thread();
            }
        }
    }

    fn is_running(&self) -> bool {
        self.kernel.get().is_some() && !self.stopped.is_cancelled()
    }

    /// Queues entry invalidations.
    pub(super) fn name_soon(self: &Arc<Self>, parent: InodeId, names: Vec<Name>) -> Arc<Job> {
        let job = Arc::new(Job {
            parent,
            names,
            sender: Sender::default(),
            done: CancellationToken::new(),
        });
        self.edit_names(|queue| queue.push(parent, job.clone()));
        self.names.wake.notify_one();
        job
    }

    /// Waits for the jobs of a recall, except in directories that are or become held.
    pub(super) async fn await_recalled(&self, jobs: Vec<Arc<Job>>) {
        let mut read_at = None;
        let within = |directory| {
            if self
                .handoff
                .get()
                .is_some_and(|all| all.waits_in(directory))
            {
                read_at = Some(Instant::now());
            }
            let is_unread = read_at.is_none_or(|at| at.elapsed() >= CHANGING_WAIT);
            match is_unread && self.is_changing() {
                true => CHANGING_WAIT,
                false => NAME_WAIT,
            }
        };
        self.await_names(jobs, within).await;
    }

    /// Like [`Shared::await_recalled`]. Only the time in which the kernel blocks the jobs counts towards `within`.
    pub(super) async fn await_names(
        &self,
        jobs: Vec<Arc<Job>>,
        mut within: impl FnMut(InodeId) -> Duration,
    ) {
        let (mut blocked, mut expired) = (Duration::ZERO, None);
        for job in jobs {
            let is_held = || self.names.queue.lock().is_held(job.parent);
            while !is_held() && timeout(HELD_POLL, job.done.cancelled()).await.is_err() {
                if job.sender.is_blocked().unwrap_or_else(|| self.is_stuck()) {
                    blocked += HELD_POLL;
                    expired =
                        expired.or(Some(within(job.parent)).filter(|within| blocked >= *within));
                    if expired.is_some() {
                        break;
                    }
                }
            }
        }
        match expired {
            Some(CHANGING_WAIT) => expiries::note(Wait::NamesBesideChange),
            Some(_) => expiries::note(Wait::Names),
            None => {}
        }
    }

    /// Whether a local change holds a lock of the kernel, and may be waiting for another mount.
    fn is_changing(&self) -> bool {
        let holds_directory = self.names.queue.lock().holds_any();
        holds_directory || self.handoff.get().is_some_and(|all| all.waits_with_lock())
    }

    /// Whether no job can begin, because the kernel blocks all that run.
    fn is_stuck(&self) -> bool {
        let running = Vec::from_iter(self.names.queue.lock().running().cloned());
        let is_blocked = |job: &Arc<Job>| job.sender.is_blocked() == Some(true);
        !self.is_running() || !running.is_empty() && running.iter().all(is_blocked)
    }

    fn name_loop(self: &Arc<Self>) {
        let mut queue = self.names.queue.lock();
        while let Some(kernel) = self.kernel.get().filter(|_| self.is_running()) {
            let Some((parent, job)) = queue.take() else {
                if queue.dismisses() {
                    return;
                }
                self.names.wake.wait(&mut queue);
                continue;
            };
            self.hire(&mut queue);
            drop(queue);
            job.sender.begin();
            for name in &job.names {
                // ENOENT: the kernel has not cached the name. ENOTSUP: it caches no name.
                if let Err(error) = kernel.expire(parent, name) {
                    tracing::trace!(%parent, "entry invalidation failed: {error}");
                }
            }
            job.done.cancel();
            queue = self.names.queue.lock();
            queue.finish(|one| Arc::ptr_eq(one, &job));
            // This thread may take an older job than the one that it has just unblocked.
            if !queue.is_empty() {
                self.names.wake.notify_one();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        metrics::{Request, Verb},
        wakeups::Handoff,
    };
    use dfs_client::CacheHolder;
    use dfs_host::{board::Board, clock::SystemClock};

    /// No thread serves the queue, as if the kernel had locked the directory.
    #[tokio::test(start_paused = true)]
    async fn a_recall_stops_waiting_for_a_directory_that_becomes_held() {
        let (invalidator, directory) = (Invalidator::default(), InodeId(7));
        let place = (directory, Name::new(b"name").expect("a name"));
        let began = Instant::now();
        invalidator.forget(Vec::new(), vec![place.clone()]).await;
        assert!(began.elapsed() >= NAME_WAIT);
        let (began, mut recall) = (Instant::now(), invalidator.forget(Vec::new(), vec![place]));
        assert!(futures::poll!(&mut recall).is_pending());
        let _held = invalidator.holds(vec![directory]);
        recall.await;
        assert!(began.elapsed() <= HELD_POLL * 2);
    }

    /// A rename may hold the directory while it waits for the lock of the written file.
    #[tokio::test(start_paused = true)]
    async fn a_recall_waits_briefly_once_a_write_waits_for_the_cluster() {
        let (invalidator, clock) = (Invalidator::default(), Arc::new(SystemClock));
        let pending = Board::new(clock.clone());
        let handoff = Handoff::new(1, clock, pending.clone());
        invalidator.shared.handoff.get_or_init(|| handoff);
        let place = (InodeId(7), Name::new(b"name").expect("a name"));
        let mut recall = invalidator.forget(Vec::new(), vec![place]);
        let waits = |verb| {
            pending.write(Request {
                verb,
                inode: InodeId(8),
            })
        };
        let _lookup = waits(Verb::Lookup);
        assert!(timeout(CHANGING_WAIT * 4, &mut recall).await.is_err());
        let _write = waits(Verb::Write);
        let inside = pending.write(Request {
            verb: Verb::Lookup,
            inode: InodeId(7),
        });
        assert!(timeout(CHANGING_WAIT * 4, &mut recall).await.is_err());
        drop(inside);
        assert!(
            timeout(CHANGING_WAIT + HELD_POLL, &mut recall)
                .await
                .is_ok()
        );
    }

    /// The thread of the test stands for one that an overloaded machine hardly runs.
    #[tokio::test(start_paused = true)]
    async fn a_recall_waits_for_a_slow_thread() {
        let invalidator = Invalidator::default();
        let place = (InodeId(7), Name::new(b"name").expect("a name"));
        let mut recall = invalidator.forget(Vec::new(), vec![place]);
        assert!(futures::poll!(&mut recall).is_pending());
        let (_, job) = invalidator
            .shared
            .names
            .queue
            .lock()
            .take()
            .expect("is queued");
        job.sender.begin();
        assert!(timeout(NAME_WAIT * 3, &mut recall).await.is_err());
        job.done.cancel();
        recall.await;
    }
}
