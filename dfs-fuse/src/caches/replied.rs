//! The replies that the kernel may not have applied yet. A thread's next request proves that it has applied
//! them.
//!
//! The calling thread applies a reply when it next runs, however late that is, and an invalidation before that
//! has no effect. An entry's timeout also begins only then. A thread waits for one reply at a time, so only its
//! last one can be unapplied.
//!
//! Threads may share a slot. That only loses a proof, and the caller then relies on a timer.

use super::entries::{Deadlines, Entries, Grant};
use dfs_client::Program;
use dfs_host::procfs;
use dfs_proto::{id::InodeId, name::Name};
use std::{
    collections::HashMap,
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout},
};

/// The time that a thread gets to apply a reply, if the mount cannot observe it.
pub(super) const APPLY_DELAY: Duration = Duration::from_millis(10);

/// The number of threads at which the records of idle and ended ones are first dropped.
const PRUNE_AT: usize = 256;

/// The last reply to a thread.
#[derive(Debug)]
struct Last {
    receiver: Receiver,
    at: Instant,
    inodes: Vec<InodeId>,
    grants: Vec<Grant>,
}

/// The recent replies, and the entries that they have granted.
#[derive(Debug, Default)]
pub(super) struct Replied {
    pub(super) entries: Entries,
    threads: HashMap<u32, Last>,
    /// The number of threads after the last pruning.
    busy: usize,
    /// The inodes in replies whose threads give no proof.
    unobserved: Deadlines<InodeId>,
}

impl Replied {
    /// Begins the record of a reply. `is_running` returns whether another receiver may still apply its own.
    pub(super) fn begin(
        &mut self,
        receiver: Receiver,
        is_running: impl Fn(Receiver) -> bool,
        at: Instant,
    ) {
        if self.threads.len() >= PRUNE_AT.max(self.busy * 2) {
            let receivers = self.threads.values().map(|last| last.receiver);
            let idle = Vec::from_iter(receivers.filter(|one| !is_running(*one)));
            idle.into_iter().for_each(|one| self.note_applied(one, at));
            self.busy = self.threads.len();
        }
        let Some(thread) = receiver.thread() else {
            return;
        };
        let last = self.threads.entry(thread).or_insert_with(|| Last {
            receiver,
            at,
            inodes: Vec::new(),
            grants: Vec::new(),
        });
        (last.receiver, last.at) = (receiver, at);
        last.inodes.clear();
        (last.grants.drain(..)).for_each(|grant| self.entries.note(grant, at, at));
    }

    fn last(&mut self, receiver: Receiver) -> Option<&mut Last> {
        self.threads.get_mut(&receiver.thread()?)
    }

    /// Adds an inode to a reply.
    pub(super) fn note_inode(&mut self, receiver: Receiver, inode: InodeId, now: Instant) {
        match self.last(receiver) {
            Some(last) => last.inodes.push(inode),
            None => self.unobserved.extend(inode, now + APPLY_DELAY, now),
        }
    }

    /// Adds an entry to a reply.
    pub(super) fn note_entry(
        &mut self,
        receiver: Receiver,
        (parent, name): (InodeId, &Name),
        timeout: Duration,
        now: Instant,
    ) {
        if !timeout.is_zero() {
            let grant = Grant::new(parent, name, timeout);
            self.entries.note(grant, now + APPLY_DELAY, now);
            if let Some(last) = self.last(receiver) {
                last.grants.push(grant);
            }
        }
    }

    /// The receivers and times of the last replies that name one of these inodes.
    pub(super) fn receivers(&self, is_meant: impl Fn(InodeId) -> bool) -> Vec<(Receiver, Instant)> {
        let all = self.threads.values();
        let meant = all.filter(|last| last.inodes.iter().copied().any(&is_meant));
        meant.map(|last| (last.receiver, last.at)).collect()
    }

    /// The time until which a thread that the mount cannot observe may apply a reply about an inode.
    pub(super) fn unobserved_until(&self, inode: InodeId, now: Instant) -> Option<Instant> {
        self.unobserved.get(&inode, now)
    }

    /// Records that a receiver has applied its reply by `now`.
    pub(super) fn note_applied(&mut self, receiver: Receiver, now: Instant) {
        let thread = receiver.thread();
        if self
            .last(receiver)
            .is_some_and(|last| last.receiver == receiver)
            && let Some(last) = thread.and_then(|thread| self.threads.remove(&thread))
        {
            (last.grants.into_iter()).for_each(|grant| self.entries.note(grant, now, now));
        }
    }
}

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
    use super::{Threads, *};

    const DIRECTORY: InodeId = InodeId(7);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_timeout_begins_only_when_its_thread_has_applied_the_reply() {
        let (mut replied, sent) = (Replied::default(), Instant::now());
        let (receiver, name) = (Threads::default().receiver(1), Name::new(b"a").unwrap());
        replied.begin(receiver, |_| true, sent);
        replied.note_inode(receiver, DIRECTORY, sent);
        replied.note_entry(receiver, (DIRECTORY, &name), SECOND, sent);
        assert_eq!(
            replied.receivers(|one| one == DIRECTORY),
            [(receiver, sent)]
        );
        let late = sent + 60 * SECOND;
        replied.note_applied(receiver, late);
        assert_eq!(replied.receivers(|_| true), []);
        assert!(replied.entries.take(DIRECTORY, &name, late) > Some(late + SECOND));
    }

    #[test]
    fn only_running_threads_retain_their_records() {
        let (mut replied, now, threads) = (Replied::default(), Instant::now(), Threads::default());
        for receiver in (1..5000).map(|thread| threads.receiver(thread)) {
            replied.begin(receiver, |other| other.thread() == Some(1), now);
            assert!(replied.threads.len() <= PRUNE_AT && replied.threads.contains_key(&1));
        }
    }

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
