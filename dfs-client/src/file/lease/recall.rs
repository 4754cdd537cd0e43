//! Handles a file's lease recall: commits writes and invalidates the kernel's pages before
//! acknowledging.

use crate::{
    error::Error,
    file::{
        File,
        flush::Progress,
        send,
        state::{Buffered, Mapping},
    },
};
use dfs_proto::timing::RECALL_COMMIT_WAIT;
use futures::StreamExt;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::time::{Instant, sleep};

/// The same while the master refuses new blocks. It covers a few attempts to get one.
const STARVED_WAIT: Duration = Duration::from_secs(3);

/// The pause before a flush is repeated whose own timeout has expired.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Waiting reads proceed once an invalidation is blocked for this long. They may fill the kernel's
/// queue, ahead of the request that holds the page.
const YIELD_WAIT: Duration = Duration::from_secs(1);

/// A recall passes the pages that a truncation withholds after this time. Most truncations wait for
/// no such recall and end sooner, so that the pages are committed first.
const WITHHELD_WAIT: Duration = Duration::from_millis(200);

impl File {
    /// Blocks writes until [`File::give_up`], because another client wants to read or change the
    /// file. `bytes` means that the data may change. Returns whether the kernel has pages to
    /// invalidate; it then drops the attributes with them.
    pub(crate) fn begin_recall(&self, bytes: bool) -> bool {
        let leased = self.is_leased();
        let mut state = self.state.lock();
        state.lease.begin_recall();
        // The next holder of a lock must find what was stored to a mapping under it.
        let bytes = bytes || self.locks.take_were_kept() && state.mapping != Mapping::Impossible;
        // The pages of a closed file are unused until the next open, which validates them.
        if bytes && state.handles > 0 {
            state.pages.begin_invalidation(leased);
        }
        state.pages.is_invalidating()
    }

    /// Completes a recall: commits all writes, and invalidates the kernel's pages if `begin_recall`
    /// required it. If `changes`, the cached file state is refreshed before its next use.
    pub(crate) async fn give_up(self: &Arc<Self>, changes: bool, lease: Option<u64>) {
        self.give_up_locks().await;
        self.commit_for_recall().await;
        let since = Instant::now();
        // The truncation may be waiting for the recalling client, which has the same problem (L3).
        let passes = || {
            let passes = since.elapsed() >= WITHHELD_WAIT
                && self.may_be_mapped()
                && self.core.cache_holder.withholds_pages(self.inode);
            if passes {
                self.state.lock().mapping = Mapping::Passed;
            }
            passes
        };
        let are_dropped = self.forget_bytes(passes, || {
            let session = self.session();
            if self.state.lock().pages.note_stuck() {
                tracing::warn!(inode = %self.inode, "the kernel does not release a page; the leases will lapse");
                // Dirty pages then need no buffer space, and do not reach the file unchecked.
                self.core.master.interrupt(&session);
            }
            // The page then waits for the next round, which repeats the invalidation.
            session.ended.is_cancelled() || self.state.lock().is_collected
        })
        .await;
        // The kernel writes back dirty mapped pages before invalidating them.
        self.commit_for_recall().await;
        self.end_recall(changes, lease, are_dropped);
    }

    /// Whether the file has a handle, and the kernel can have only clean pages of committed content.
    pub(crate) fn is_only_read(&self) -> bool {
        let state = self.state.lock();
        state.handles > 0
            && state.mapping == Mapping::Impossible
            && state.buffer.is_empty()
            && !state.origins.has_outdated()
    }

    pub(crate) fn is_open_and_changing(&self) -> bool {
        self.is_contended.load(Ordering::Relaxed) && self.state.lock().handles > 0
    }

    /// Whether a recall's invalidation makes no progress. The session must then stop renewing.
    pub(crate) fn is_stuck(&self) -> bool {
        self.state.lock().pages.is_stuck()
    }

    fn end_recall(&self, changes: bool, lease: Option<u64>, are_dropped: bool) {
        let mut state = self.state.lock();
        if are_dropped && state.pages.drops_all() {
            state.origins.clear();
            state.pages.note_dropped();
        }
        state.lease.end_recall(lease);
        state.pages.end_recall();
        state.committed.stale |= changes;
        self.note_base(&mut state);
        drop(state);
        self.progress.notify_waiters();
    }

    /// Whether the uncommitted data consists of mapped pages, which no write lease covers.
    pub(crate) fn has_only_pages(&self) -> bool {
        let state = self.state.lock();
        state.mapping != Mapping::Impossible && state.buffered != Buffered::Claimed
    }

    /// Commits all writes. The master lets that wait for no other client while it recalls this file (L3).
    pub(crate) async fn commit_for_recall(self: &Arc<Self>) {
        self.commit_all().await;
        // A redo commit may have been in flight when the recall took the window.
        let session = self.session();
        if let Some(last) = session.window.unapplied(Some(self.inode)) {
            session
                .ended
                .run_until_cancelled(session.window.applied(last))
                .await;
        }
        let state = &mut *self.state.lock();
        if !self.is_late(state) {
            state.buffered.release();
        }
    }

    /// Commits all writes for as long as there is progress.
    async fn commit_all(self: &Arc<Self>) {
        if !self.is_unsent() {
            return;
        }
        let flushed = async {
            // Other errors are recorded on the file.
            while let Err(Error::TimedOut { .. }) = self.flush().await {
                sleep(RETRY_INTERVAL).await;
            }
        };
        let stalled = async {
            tokio::select! {
                biased;
                // The traffic of other files is no progress then.
                () = self.until_starved(STARVED_WAIT) => {}
                () = Progress::until_stalled(&self.core, || self.unsent(), || RECALL_COMMIT_WAIT) => {}
            }
        };
        tokio::select! {
            biased;
            () = self.core.master.backlog.until(|_| self.is_late(&self.state.lock())) => {}
            () = flushed => {}
            () = stalled => {
                let left = self.unsent();
                send::interrupt(&self.core, &self.session()).await;
                tracing::warn!(
                    inode = %self.inode,
                    "{left} bytes could not be flushed; other mounts read stale data until they are"
                );
            }
        }
    }

    /// Has the kernel write back and drop the file's pages for a round. Returns false if some may remain.
    pub(crate) async fn recall_pages(&self) -> bool {
        self.begin_recall(true);
        let is_complete = self.forget_bytes(|| false, || true).await;
        if !is_complete {
            tracing::warn!(inode = %self.inode, "the kernel does not release a page; reads may be stale");
        }
        // A page that became dirty now would miss the collection, and its file may be set aside.
        let backlog = &self.core.master.backlog;
        let awaits =
            self.may_be_mapped() && backlog.is_interrupted() && self.is_before(backlog.round());
        self.state.lock().awaits_collection = awaits;
        self.end_recall(false, None, is_complete);
        is_complete
    }

    /// Returns whether the invalidation is complete. Polls `gives_up` while it makes no progress.
    /// If it `passes` a blocked range, the kernel completes that range later.
    async fn forget_bytes(&self, passes: impl Fn() -> bool, gives_up: impl Fn() -> bool) -> bool {
        if !self.state.lock().pages.is_invalidating() {
            return true;
        }
        self.await_reads().await;
        self.core.cache_holder.settle(self.inode).await;
        self.state.lock().pages.part_waiting();
        let mut is_complete = true;
        loop {
            let Some(range) = self.state.lock().pages.next_range(self.core.now()) else {
                return is_complete;
            };
            let (since, mut progress) = (Instant::now(), Progress::new(&self.core, self.writes()));
            let mut blocked = self.core.cache_holder.forget_pages(self.inode, range);
            while let Some(by_read) = blocked.next().await {
                if self.state.lock().pages.skip_reads(self.core.now())
                    || !by_read && self.state.lock().pages.skip_waiting()
                {
                    break;
                }
                if !by_read && passes() {
                    is_complete = false;
                    break;
                }
                if since.elapsed() > YIELD_WAIT {
                    self.state.lock().pages.answer_all();
                    self.progress.notify_waiters();
                }
                if progress.stalled_for(self.writes()) > RECALL_COMMIT_WAIT && gives_up() {
                    return false;
                }
            }
        }
    }

    /// Gives the reads in flight their time to complete. Slower ones start again after the recall.
    async fn await_reads(&self) {
        let reads = Vec::from_iter(self.state.lock().pages.reads());
        for read @ (_, until) in reads {
            let left = until.saturating_sub(self.core.now());
            let has_ended = |file: &File| file.state.lock().pages.reads().all(|one| one != read);
            if !left.is_zero() {
                let _ = self
                    .wait_until(has_ended, Instant::now() + left, "a read")
                    .await;
            }
        }
    }
}
