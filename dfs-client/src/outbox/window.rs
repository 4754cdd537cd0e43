//! [`Window`]: the queue and the leases under one lock, and the waits on them.

use super::entry::{Entry, modified_by};
use super::{backlog::Backlog, leases::WriteLeases, queue::Queue};
use dfs_host::{clock::Clock, journal::Journal};
use dfs_proto::id::SessionId;
use dfs_proto::{
    attr::Attr,
    change::{Change, Changed},
    id::InodeId,
    session::redo::Record,
};
use parking_lot::{Mutex, MutexGuard};
use std::{ops::Range, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Whether the master knows a redo block of the session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Span {
    Closed,
    /// The window has each commit that a replay would log, except those of an append in flight.
    Open,
    /// A replay may log others, so all that must follow the window also waits for the end (R1).
    Ending,
}

/// The state of a window. Lock order: before the file table, files and caches.
#[derive(Debug)]
pub(crate) struct WindowState {
    pub(crate) queue: Queue,
    pub(crate) leases: WriteLeases,
    /// The unused inode ids; `None` once the master has declined to lease any.
    pub(crate) ids: Option<Range<u64>>,
    /// The log index of the last batch.
    pub(crate) applied_at: u64,
    /// The newest change that a caller waits for.
    awaited: u64,
    /// The redo commits that an interruption has taken from the queue.
    interrupted: Vec<Record>,
}

/// The write-behind window of one session.
#[derive(Debug)]
pub(crate) struct Window {
    state: Mutex<WindowState>,
    /// The number of the last applied change.
    applied: watch::Sender<u64>,
    /// The last change of the newest batch that has left for the master.
    pub(crate) sent: watch::Sender<u64>,
    /// Changed under `state`.
    span: watch::Sender<Span>,
    /// Signals that the next batch may be due earlier.
    due: Notify,
    /// Signals that there are inodes to close.
    pub(crate) closable: Notify,

    /// Serialises requests for ids, because each replaces the earlier ids.
    pub(crate) leasing_ids: tokio::sync::Mutex<()>,
}

impl Window {
    /// Creates a window whose first change follows number `last`.
    pub(crate) fn after(last: u64, journal: Journal) -> Window {
        Window {
            state: Mutex::new(WindowState {
                queue: Queue::after(last, journal),
                leases: WriteLeases::default(),
                ids: Some(0..0),
                applied_at: 0,
                awaited: 0,
                interrupted: Vec::new(),
            }),
            applied: watch::Sender::new(last),
            sent: watch::Sender::new(last),
            span: watch::Sender::new(Span::Closed),
            due: Notify::new(),
            closable: Notify::new(),

            leasing_ids: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WindowState> {
        self.state.lock()
    }

    /// Appends a change that results in `attrs`, and returns its number.
    pub(crate) fn push(
        &self,
        state: &mut WindowState,
        entry: Entry,
        attrs: &[&Attr],
        now: Duration,
    ) -> u64 {
        attrs
            .iter()
            .for_each(|attr| state.leases.note_use(attr, now));
        let (number, is_due) = state.queue.push(entry, now);
        if is_due {
            self.due.notify_one();
        }
        self.signal_closable(&state.leases);
        number
    }

    /// Updates the leases, and has those closed that `update` releases.
    pub(crate) fn update_leases(&self, update: impl FnOnce(&mut WriteLeases)) {
        let leases = &mut self.lock().leases;
        update(leases);
        self.signal_closable(leases);
    }

    fn signal_closable(&self, leases: &WriteLeases) {
        if leases.has_closable() {
            self.closable.notify_one();
        }
    }

    /// Returns the newest unapplied change, of all inodes or of the one that a request is `about`.
    /// While a span ends, each request has one to wait for.
    pub(crate) fn unapplied(&self, about: Option<InodeId>) -> Option<u64> {
        let queue = &self.lock().queue;
        match self.span() {
            // The last number may belong to a late change, which the window never applies.
            Span::Ending => Some(queue.unapplied(None).unwrap_or(0)),
            Span::Open | Span::Closed => queue.unapplied(about),
        }
    }

    pub(crate) fn span(&self) -> Span {
        *self.span.borrow()
    }

    /// Notes that a `Begin` is about to leave, or that the master is certain to have no span.
    pub(crate) fn set_span(&self, span: Span) {
        let mut state = self.lock();
        state.interrupted.clear();
        self.span.send_replace(span);
    }

    /// Has an open span ended.
    pub(crate) fn end_span(&self) {
        self.end_span_under(&self.lock());
    }

    fn end_span_under(&self, _locked: &WindowState) {
        if self.span() == Span::Open {
            self.span.send_replace(Span::Ending);
        }
    }

    /// Waits until the span is ending, or until it is not.
    pub(crate) async fn until_ending(&self, is: bool) {
        // The wait cannot fail, because `self` holds the sender.
        let _ = self
            .span
            .subscribe()
            .wait_for(|span| (*span == Span::Ending) == is)
            .await;
    }

    /// The redo commits that the log may lack, oldest first.
    pub(crate) fn unlogged(&self) -> Vec<Record> {
        let state = self.lock();
        let queued = state.queue.entries().filter_map(Entry::redone);
        state.interrupted.iter().chain(queued).cloned().collect()
    }

    /// Returns the newest unapplied change, if a create in `directory` depends on none except for their order.
    pub(crate) fn passable(&self, directory: InodeId) -> Option<u64> {
        let queue = &self.lock().queue;
        let keeps_names = |entry: &Entry| {
            let change = &entry.step.deferred.change;
            matches!(change, Change::Commit { .. } | Change::SetAttr { .. })
        };
        let is_passable =
            queue.unapplied(Some(directory)).is_none() && queue.entries().all(keeps_names);
        queue.unapplied(None).filter(|_| is_passable)
    }

    /// Hastens change `number` and waits until it is applied or in the backlog.
    pub(crate) async fn applied(&self, number: u64) {
        {
            let mut state = self.lock();
            state.awaited = state.awaited.max(number);
        }
        self.due.notify_one();
        // The wait cannot fail, because `self` holds the sender.
        let _ = self
            .applied
            .subscribe()
            .wait_for(|last| *last >= number)
            .await;
        self.until_ending(false).await;
    }

    /// Waits until a batch is due, and returns it with the number of its last change.
    pub(crate) async fn next_batch(&self, clock: &dyn Clock) -> (Vec<Entry>, u64) {
        loop {
            let due = {
                let state = self.lock();
                state.queue.due(state.awaited)
            };
            let Some(due) = due else {
                self.due.notified().await;
                continue;
            };
            let left = due.saturating_sub(clock.monotonic());
            if left.is_zero() || timeout(left, self.due.notified()).await.is_err() {
                return self.lock().queue.batch();
            }
        }
    }

    /// Records that the changes up to number `last` were applied at log index `index`.
    pub(crate) fn note_applied(&self, last: u64, index: u64) {
        let mut state = self.lock();
        state.queue.remove(last);
        state.applied_at = index;
        self.applied.send_replace(state.queue.applied());
    }

    /// Moves the unapplied changes to the backlog, and stops deferring changes of all inodes. `void`
    /// gets the number of the last change, and runs before any caller finds the window empty.
    pub(crate) fn interrupt(
        &self,
        (backlog, origin): (&Backlog, SessionId),
        void: impl FnOnce(u64),
    ) {
        let mut state = self.lock();
        backlog.interrupt(origin, state.queue.volatile_entries());
        if self.span() != Span::Closed {
            let redone = Vec::from_iter(state.queue.entries().filter_map(Entry::redone).cloned());
            state.interrupted.extend(redone);
            self.end_span_under(&state);
        }
        let last = state.queue.last();
        state.queue.remove(last);
        state.leases.release_all();
        void(last);
        self.signal_closable(&state.leases);
        self.applied.send_replace(last);
    }

    /// Prevents deferred changes of the inodes that a synchronous change names. Their prediction
    /// would miss its effect.
    pub(crate) fn exclude(&self, change: &Change) -> Exclusion<'_> {
        let (inodes, mut state) = (modified_by(change), self.lock());
        inodes.iter().for_each(|inode| state.leases.exclude(*inode));
        // A clone can give a small file unsynced blocks, which its attributes do not show.
        let released = match change {
            Change::Close { inodes } => inodes,
            Change::CloneRange { inode, .. } => std::slice::from_ref(inode),
            _ => &[],
        };
        released
            .iter()
            .for_each(|inode| state.leases.release(*inode));
        Exclusion {
            window: self,
            inodes,
        }
    }
}

/// A synchronous change in flight.
pub(crate) struct Exclusion<'a> {
    window: &'a Window,
    inodes: Vec<InodeId>,
}

impl Exclusion<'_> {
    /// Ends the exclusion with the change's reply. Deferral resumes once the cache has the reply.
    pub(crate) fn end(self, changed: &Changed, index: u64) {
        let mut state = self.window.lock();
        for attr in changed.attrs() {
            state.leases.note_changed(attr.inode, index);
        }
    }
}

impl Drop for Exclusion<'_> {
    fn drop(&mut self) {
        let leases = &mut self.window.lock().leases;
        self.inodes.iter().for_each(|inode| leases.readmit(*inode));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_request_waits_for_the_end_of_a_span_but_not_for_a_late_change() {
        let window = Window::after(7, Journal::default());
        window.lock().queue.skip(0);
        window.set_span(Span::Ending);
        let mut waiting = Box::pin(window.applied(window.unapplied(None).unwrap()));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        window.set_span(Span::Closed);
        assert_eq!(waiting.now_or_never(), Some(()));
    }
}
