//! Records the requests of each thread, which prove that it has applied its earlier replies.
//!
//! Threads may share a slot. That only loses a proof, and the caller then relies on a timer.

use dfs_client::Program;
use dfs_host::procfs;
use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

const SLOTS: usize = 256;

/// The kernel's thread ids have at most 22 bits. The other bits of a slot hold a request's number.
const THREAD_BITS: u32 = 22;

/// Poll interval for the conditions that no request signals.
const PACE: Duration = Duration::from_millis(1);

/// A thread whose count of ticks has risen by two has run for a whole tick, far longer than a reply needs.
pub(super) const RUN_TICKS: u64 = 2;

/// The progress that a request proves. Only one that its thread waits for proves any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Proof {
    /// The thread has applied its earlier replies.
    Applied,
    /// The thread has also returned from the system calls of those replies.
    Returned,
}

/// The thread of a reply, and the number of the last request before it. The default is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Receiver {
    thread: u32,
    after: u64,
}

impl Receiver {
    /// The thread id, if it is known.
    pub(super) fn thread(self) -> Option<u32> {
        Some(self.thread).filter(|thread| *thread != 0)
    }
}

/// The latest request of each thread, for each [`Proof`].
#[derive(Debug)]
pub(crate) struct Threads {
    requests: AtomicU64,
    slots: [[AtomicU64; 2]; SLOTS],
    advanced: Notify,
}

impl Default for Threads {
    fn default() -> Threads {
        Threads {
            requests: AtomicU64::new(0),
            slots: std::array::from_fn(|_| Default::default()),
            advanced: Notify::new(),
        }
    }
}

impl Threads {
    /// Records a request.
    pub(crate) fn note(&self, thread: u32, proof: Proof) {
        let number = self.requests.fetch_add(1, Ordering::AcqRel) + 1;
        for slot in &self.slots[thread as usize % SLOTS][..=proof as usize] {
            slot.store(number << THREAD_BITS | u64::from(thread), Ordering::Release);
        }
        self.advanced.notify_waiters();
    }

    /// The receiver of the reply to the current request. Call this before the reply is sent.
    pub(super) fn caller(&self) -> Receiver {
        self.receiver(Program::current().map_or(0, |program| program.id))
    }

    pub(super) fn receiver(&self, thread: u32) -> Receiver {
        let after = self.requests.load(Ordering::Acquire);
        Receiver { thread, after }
    }

    /// Whether a later request of the receiver has given this proof.
    pub(super) fn has(&self, receiver: Receiver, proof: Proof) -> bool {
        receiver.thread().is_some_and(|thread| {
            let slot = self.slots[thread as usize % SLOTS][proof as usize].load(Ordering::Acquire);
            slot & ((1 << THREAD_BITS) - 1) == u64::from(thread)
                && slot >> THREAD_BITS > receiver.after
        })
    }

    /// The processor time of a receiver, while it is runnable and may not have applied its reply. A tick is 1 ms,
    /// or 10 ms on kernels without `schedstat`.
    pub(super) fn pending_ticks(&self, receiver: Receiver) -> Option<u64> {
        let thread = (receiver.thread()).filter(|_| !self.has(receiver, Proof::Applied))?;
        procfs::state(thread).filter(|state| *state == 'R')?;
        let read = |file| procfs::read(format_args!("{thread}/task/{thread}"), file);
        let times = read("schedstat").unwrap_or_default();
        // `stat` blocks during an execve(2) on some kernels, and others are built without `schedstat`.
        if let Some(Ok(nanoseconds @ 1..)) = times.split(' ').next().map(str::parse::<u64>) {
            return Some(nanoseconds / 1_000_000);
        }
        let stat = read("stat")?;
        let ticks = |number| procfs::stat_field(&stat, number)?.parse::<u64>().ok();
        Some(ticks(14)? + ticks(15)?)
    }

    /// Waits until a receiver has dealt with its reply, however long it waits for a processor.
    pub(super) async fn until_has_run(&self, receiver: Receiver) {
        let mut first = None;
        let has_run = || {
            let ticks = self.pending_ticks(receiver);
            ticks.is_none_or(|ticks| ticks >= *first.get_or_insert(ticks) + RUN_TICKS)
        };
        self.until(has_run).await;
    }

    /// One receiver whose proof covers an `earlier` one too.
    pub(super) fn merge(&self, earlier: Receiver, later: Receiver, proof: Proof) -> Receiver {
        match earlier.thread == later.thread {
            true => std::cmp::max_by_key(earlier, later, |one| one.after),
            false if self.has(earlier, proof) => later,
            false => Receiver::default(),
        }
    }

    /// Waits until `is_done`, which must hold after a bounded time or work.
    pub(super) async fn until(&self, mut is_done: impl FnMut() -> bool) {
        loop {
            let mut advanced = pin!(self.advanced.notified());
            advanced.as_mut().enable();
            if is_done() {
                return;
            }
            let _ = timeout(PACE, advanced).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_request_of_the_same_thread_is_a_proof() {
        let threads = Threads::default();
        threads.note(7, Proof::Returned);
        let (receiver, unknown) = (threads.receiver(7), threads.receiver(0));
        assert!(!threads.has(receiver, Proof::Applied));
        threads.note(7 + 256, Proof::Returned);
        threads.note(0, Proof::Returned);
        assert!(!threads.has(receiver, Proof::Applied) && !threads.has(unknown, Proof::Applied));
        threads.note(7, Proof::Applied);
        assert!(threads.has(receiver, Proof::Applied) && !threads.has(receiver, Proof::Returned));
        threads.note(7, Proof::Returned);
        assert!(threads.has(receiver, Proof::Returned));
    }
}
