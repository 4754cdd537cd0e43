//! Handles a file's lease recall: commits writes and invalidates the kernel's pages before
//! acknowledging.

use crate::file::File;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Maximum time without commit progress in a recall. Other clients then stop waiting, and the data
/// becomes a late change.
const COMMIT_WAIT: Duration = Duration::from_secs(10);

/// The same while the master refuses new blocks. It covers a few attempts to get one.
const STARVED_WAIT: Duration = Duration::from_secs(3);

/// Invalidation time without a written page after which waiting reads proceed. After twice this time,
/// the invalidation is abandoned.
const INVALIDATE_WAIT: Duration = Duration::from_secs(1);

impl File {
    /// Blocks writes until [`File::give_up`], because another client wants to read or change the
    /// file. `bytes` means that the data may change. Returns whether the kernel has pages to
    /// invalidate; it then drops the attributes with them.
    pub(crate) fn begin_recall(&self, bytes: bool) -> bool {
        let leased = self.is_leased();
        let mut state = self.state.lock();
        state.lease.begin_recall();
        // The pages of a closed file are unused until the next open, which validates them.
        if bytes && state.handles > 0 {
            state.pages.begin_invalidation(leased);
        }
        state.pages.is_invalidating()
    }

    /// Completes a recall: commits all writes, and invalidates the kernel's pages if `begin_recall`
    /// required it. If `changes`, the cached file state is refreshed before its next use.
    pub(crate) async fn give_up(
        self: &Arc<Self>,
        changes: bool,
        lease: Option<u64>,
        until: Instant,
    ) {
        self.give_up_locks().await;
        self.commit_all(until).await;
        let writes = self.writes();
        if !self.forget_bytes(until).await && self.writes() > writes {
            // More dirty pages may remain. They must not reach the file unchecked.
            self.core.master.interrupt(&self.session());
        }
        // The kernel writes back dirty mapped pages before invalidating them.
        self.commit_all(until).await;
        self.end_recall(changes, lease);
    }

    fn end_recall(&self, changes: bool, lease: Option<u64>) {
        let mut state = self.state.lock();
        state.lease.end_recall(lease);
        state.pages.end_recall();
        state.committed.stale |= changes;
        self.note_base(&mut state);
        drop(state);
        self.progress.notify_waiters();
    }

    /// Commits all writes for as long as there is progress, at most until `until`.
    pub(crate) async fn commit_all(self: &Arc<Self>, until: Instant) {
        let mut left = self.unsent();
        while left > 0 {
            // Errors are recorded on the file.
            let is_starved = self.core.blocks.is_starved();
            let wait = if is_starved {
                STARVED_WAIT
            } else {
                COMMIT_WAIT
            };
            let soon = until.min(Instant::now() + wait);
            tokio::select! {
                biased;
                () = self.core.master.backlog.until(|_| self.is_late(&self.state.lock())) => return,
                flushed = timeout_at(soon, self.flush()) => if flushed.is_ok() { return },
            }
            let before = std::mem::replace(&mut left, self.unsent());
            if left == before || Instant::now() >= until {
                self.core.master.interrupt(&self.session());
                return tracing::warn!(
                    inode = %self.inode,
                    "{left} bytes could not be flushed; other mounts read stale data until they are"
                );
            }
        }
    }

    /// Has the kernel write back and drop the file's pages. Returns false if some may remain.
    pub(crate) async fn recall_pages(&self) -> bool {
        self.begin_recall(true);
        let is_complete = self
            .forget_bytes(Instant::now() + self.session().timing.commit())
            .await;
        self.end_recall(false, None);
        is_complete
    }

    async fn forget_bytes(&self, until: Instant) -> bool {
        if !self.state.lock().pages.is_invalidating() {
            return true;
        }
        self.core.cache_holder.settle(self.inode).await;
        self.state.lock().pages.part_waiting();
        let (mut since, mut writes) = (Instant::now(), self.writes());
        loop {
            let Some(range) = self.state.lock().pages.next_range() else {
                return true;
            };
            // Wake the waiting reads that hold pages in this range.
            self.progress.notify_waiters();
            while !self.core.cache_holder.forget_bytes(self.inode, range).await {
                if self.state.lock().pages.skip_waiting() {
                    break;
                }
                if std::mem::replace(&mut writes, self.writes()) < writes && Instant::now() < until
                {
                    // The kernel is still writing pages back.
                    since = Instant::now();
                }
                if since.elapsed() > INVALIDATE_WAIT * 2 {
                    tracing::warn!(inode = %self.inode, "invalidating {range:?} timed out; reads may be stale");
                    return false;
                }
                if since.elapsed() > INVALIDATE_WAIT {
                    self.state.lock().pages.answer_all();
                    self.progress.notify_waiters();
                }
            }
        }
    }
}
