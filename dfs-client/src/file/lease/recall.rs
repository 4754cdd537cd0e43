//! Handles a file's lease recall: commits writes and invalidates the kernel's pages before
//! acknowledging.

use super::Invalidation;
use crate::file::{File, state::State};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Maximum time without commit progress in a recall. Other clients then stop waiting, and the data
/// is committed later.
const COMMIT_WAIT: Duration = Duration::from_secs(10);

/// Maximum total commit time in one recall. The master ends a session that takes a minute, which
/// may include the previous recall.
pub(crate) const COMMIT_MAX: Duration = Duration::from_secs(25);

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
        state.sharing = true;
        // The pages of a closed file are unused until the next open, which validates them.
        if bytes && state.handles > 0 {
            // This may be called twice for one recall.
            let everything = || Invalidation::everything(leased);
            state.invalidation.get_or_insert_with(everything);
        }
        state.invalidation.is_some()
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
        state.recalls += 1;
        state.given_up = state.given_up.max(lease.unwrap_or(0));
        state.claimed &= state.granted > state.given_up && lease.is_some();
        state.sharing = false;
        state.invalidation = None;
        state.moved |= changes;
        drop(state);
        self.progress.notify_waiters();
    }

    /// Commits all writes for as long as there is progress, at most until `until`.
    pub(crate) async fn commit_all(self: &Arc<Self>, until: Instant) {
        let mut left = self.unsent();
        while left > 0 {
            // Errors are recorded on the file.
            let soon = until.min(Instant::now() + COMMIT_WAIT);
            if timeout_at(soon, self.flush()).await.is_ok() {
                return;
            }
            let before = std::mem::replace(&mut left, self.unsent());
            if left == before || Instant::now() >= until {
                return tracing::warn!(
                    inode = %self.inode,
                    "{left} bytes could not be flushed; other mounts read stale data until they are"
                );
            }
        }
    }

    async fn forget_bytes(&self) {
        if self.state.lock().invalidation.is_none() {
            return;
        }
        self.core.cache_holder.settle(self.inode).await;
        self.state.lock().part_waiting();
        let since = Instant::now();
        loop {
            let range = self
                .state
                .lock()
                .invalidation
                .as_mut()
                .map(Invalidation::next);
            let Some(Some(range)) = range else {
                return;
            };
            // Wake the waiting reads that hold pages in this range.
            self.progress.notify_waiters();
            while !self.core.cache_holder.forget_bytes(self.inode, range).await {
                if self.state.lock().skip_waiting() {
                    break;
                }
                if since.elapsed() > INVALIDATE_WAIT * 2 {
                    tracing::warn!(inode = %self.inode, "invalidating {range:?} timed out; reads may be stale");
                    return;
                }
                if since.elapsed() > INVALIDATE_WAIT {
                    self.state.lock().answer_all();
                    self.progress.notify_waiters();
                }
            }
        }
    }
}

impl State {
    /// Isolates the pages that pending writes may hold.
    fn part_waiting(&mut self) {
        let part = |all: &mut Invalidation| self.waiting.iter().for_each(|w| all.part(w.range));
        self.invalidation.iter_mut().for_each(part);
    }

    /// Works around a pending write that may be stalling the invalidation; returns whether that
    /// helps.
    fn skip_waiting(&mut self) -> bool {
        let mut writes = self.waiting.iter();
        let invalidation = self.invalidation.as_mut();
        invalidation.is_some_and(|all| writes.any(|w| all.skip(w.range, !w.read)))
    }

    fn answer_all(&mut self) {
        if let Some(invalidation) = &mut self.invalidation {
            invalidation.yield_to_all();
        }
    }
}
