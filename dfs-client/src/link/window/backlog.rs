//! [`Backlog`]: acknowledged changes that wait for their replay, and the waits for them.

use super::steps::{Replayed, Step, Steps};
use crate::record::Record;
use dfs_host::journal::{Journal, Recorded};
use dfs_proto::id::InodeId;
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

/// The time without progress after which calls about other inodes stop waiting.
const STALL: Duration = Duration::from_secs(3);

#[derive(Debug)]
struct State {
    steps: Steps,
    /// The inodes that the steps modify.
    affected: HashSet<InodeId>,
    progressed: Instant,
    /// Set while there are steps, which the journal does not have.
    mark: Option<Recorded>,
}

/// The changes that left a session's window or a file's buffer without being applied. Lock order:
/// after the window and the files.
#[derive(Debug)]
pub(crate) struct Backlog {
    state: Mutex<State>,
    journal: Journal,
    is_pending: AtomicBool,
    /// Counts the changes of the state.
    revision: watch::Sender<u64>,
}

impl Backlog {
    pub(crate) fn new(journal: Journal) -> Backlog {
        Backlog {
            journal,
            state: Mutex::new(State {
                steps: Steps::default(),
                affected: HashSet::new(),
                progressed: Instant::now(),
                mark: None,
            }),
            is_pending: AtomicBool::new(false),
            revision: watch::Sender::new(0),
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.is_pending.load(Ordering::Acquire)
    }

    pub(crate) fn revision(&self) -> u64 {
        *self.revision.borrow()
    }

    /// Reads or annotates the steps.
    pub(crate) fn with<T>(&self, visit: impl FnOnce(&mut Steps) -> T) -> T {
        visit(&mut self.state.lock().steps)
    }

    fn update<T>(&self, update: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        if !self.is_pending() {
            state.progressed = Instant::now();
        }
        let result = update(&mut state);
        state.mark =
            (!state.steps.queue.is_empty()).then(|| self.journal.write(&Record::Unrecorded));
        let is_pending = !state.steps.queue.is_empty() || !state.steps.unlocked.is_empty();
        if !is_pending {
            (state.steps, state.affected) = Default::default();
        }
        self.is_pending.store(is_pending, Ordering::Release);
        drop(state);
        self.revision.send_modify(|revision| *revision += 1);
        result
    }

    /// Adds steps after the present ones.
    pub(crate) fn append(&self, steps: Steps) {
        self.update(|state| {
            state
                .affected
                .extend(steps.queue.iter().flat_map(Step::inodes));
            state.steps.append(steps);
        });
    }

    /// Removes the first `count` steps, which are on disk. `result` is that of the last one.
    pub(crate) fn advance(&self, count: usize, result: Option<Replayed>) {
        self.update(|state| {
            let steps = &mut state.steps;
            let last = steps.queue.drain(..count.min(steps.queue.len())).last();
            let subject = last.map(|step| step.subject.inode);
            steps.replayed.extend(subject.zip(result));
            steps.is_begun &= count == 0;
            if steps.queue.is_empty() {
                steps.unlocked.clear();
            }
            if count > 0 {
                state.progressed = Instant::now();
            }
        });
    }

    /// Removes and returns all steps.
    pub(crate) fn take(&self) -> Steps {
        self.update(|state| std::mem::take(&mut state.steps))
    }

    /// Waits until [`Backlog::is_pending`] has this value.
    pub(crate) async fn until_pending(&self, is_pending: bool) {
        // The wait cannot fail, because `self` holds the sender.
        let mut revisions = self.revision.subscribe();
        let _ = revisions
            .wait_for(|_| self.is_pending() == is_pending)
            .await;
    }

    /// Whether a pending step modifies this inode, or a replayed one before it did.
    pub(crate) fn affects(&self, inode: InodeId) -> bool {
        self.is_pending() && self.state.lock().affected.contains(&inode)
    }

    /// Waits until all steps are applied. A stalled replay delays only calls about its own inodes,
    /// so that the mount can still read, and delete files to make space.
    pub(crate) async fn until_clear_for(&self, inodes: &[InodeId]) {
        while self.is_pending() {
            let stalls_at = self.state.lock().progressed + STALL;
            let is_affected = inodes.iter().any(|inode| self.affects(*inode));
            if is_affected {
                return self.until_pending(false).await;
            }
            if Instant::now() >= stalls_at {
                return;
            }
            let _ = timeout_at(stalls_at, self.until_pending(false)).await;
        }
    }
}
