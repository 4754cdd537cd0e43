//! Handles a file's lease recall: commits writes and invalidates the kernel's pages before
//! acknowledging.

use crate::{file::File, link::Seen};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Maximum time without commit progress in a recall. Other clients then stop waiting, and the data
/// is committed later, unless they have changed the file.
const COMMIT_WAIT: Duration = Duration::from_secs(10);

/// The same while the master refuses new blocks. It covers a few attempts to get one.
const STARVED_WAIT: Duration = Duration::from_secs(3);

/// Invalidation time after which waiting reads proceed. After twice this time, the invalidation is
/// abandoned.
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
        self.forget_bytes().await;
        // The kernel writes back dirty mapped pages before invalidating them.
        self.commit_all(until).await;
        let mut state = self.state.lock();
        state.lease.end_recall(lease);
        state.pages.end_recall();
        state.committed.stale |= changes;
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
            if timeout_at(soon, self.flush()).await.is_ok() {
                return;
            }
            let before = std::mem::replace(&mut left, self.unsent());
            if left == before || Instant::now() >= until {
                self.note_overtaken();
                return tracing::warn!(
                    inode = %self.inode,
                    "{left} bytes could not be flushed; other mounts read stale data until they are"
                );
            }
        }
    }

    fn note_overtaken(&self) {
        let mut state = self.state.lock();
        if state.overtaken.is_none() && !state.buffer.is_empty() {
            state.overtaken = Some(Seen::of(&state.committed.attr));
            self.mark_unsent(&mut state);
        }
    }

    async fn forget_bytes(&self) {
        if !self.state.lock().pages.is_invalidating() {
            return;
        }
        self.core.cache_holder.settle(self.inode).await;
        self.state.lock().pages.part_waiting();
        let since = Instant::now();
        loop {
            let Some(range) = self.state.lock().pages.next_range() else {
                return;
            };
            // Wake the waiting reads that hold pages in this range.
            self.progress.notify_waiters();
            while !self.core.cache_holder.forget_bytes(self.inode, range).await {
                if self.state.lock().pages.skip_waiting() {
                    break;
                }
                if since.elapsed() > INVALIDATE_WAIT * 2 {
                    tracing::warn!(inode = %self.inode, "invalidating {range:?} timed out; reads may be stale");
                    return;
                }
                if since.elapsed() > INVALIDATE_WAIT {
                    self.state.lock().pages.answer_all();
                    self.progress.notify_waiters();
                }
            }
        }
    }
}
