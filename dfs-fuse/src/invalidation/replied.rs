//! The replies that the kernel may not have applied yet.
//!
//! The calling thread applies a reply when it next runs, however late that is, and an invalidation before that
//! has no effect. An entry's timeout also begins only then. A thread waits for one reply at a time, so only its
//! last one can be unapplied.

use super::{
    entries::{Deadlines, Entries, Grant},
    threads::Receiver,
};
use dfs_proto::{id::InodeId, name::Name};
use std::{collections::HashMap, time::Duration};
use tokio::time::Instant;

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invalidation::threads::Threads;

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
}
