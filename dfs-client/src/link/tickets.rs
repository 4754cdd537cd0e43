//! Tickets: per-session sequence numbers that make retried changes apply exactly once.
//!
//! Callers wait if the span from the oldest outstanding ticket to the newest would outgrow the
//! master's reply cache.

use dfs_proto::{
    change::{OUTSTANDING_MAX, Ticket},
    id::SessionId,
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

/// The outstanding sequence numbers. Pure.
#[derive(Debug)]
struct Outstanding {
    next: u64,
    unanswered: BTreeSet<u64>,
}

impl Outstanding {
    fn all_below(&self) -> u64 {
        self.unanswered.first().copied().unwrap_or(self.next)
    }

    /// Allocates a sequence number if the window allows it. A margin stays free, because
    /// `all_below` dates from a ticket's last sending. Another part is reserved for changes that
    /// other clients `wait_for`, because earlier changes may wait for those clients.
    fn take(&mut self, wait_for: bool) -> Option<u64> {
        if !self.has_room(wait_for) {
            return None;
        }
        self.unanswered.insert(self.next);
        self.next += 1;
        Some(self.next - 1)
    }

    fn has_room(&self, wait_for: bool) -> bool {
        let quarters = if wait_for { 3 } else { 2 };
        self.next - self.all_below() < OUTSTANDING_MAX / 4 * quarters
    }

    fn answered(&mut self, sequence: u64) {
        self.unanswered.remove(&sequence);
    }
}

/// The source of one session's tickets.
#[derive(Debug)]
pub(crate) struct Tickets {
    session: SessionId,
    outstanding: Mutex<Outstanding>,
    room: Notify,
    pub(crate) lanes: Lanes,
}

impl Tickets {
    pub(crate) fn new(session: SessionId, next: u64) -> Tickets {
        let outstanding = Outstanding {
            next,
            unanswered: BTreeSet::new(),
        };
        Tickets {
            session,
            outstanding: Mutex::new(outstanding),
            room: Notify::new(),
            lanes: Lanes::default(),
        }
    }

    /// Whether an ordinary change would get a ticket without waiting.
    pub(crate) fn has_room(&self) -> bool {
        self.outstanding.lock().has_room(false)
    }

    /// Waits for a free slot and takes a ticket. Changes that other clients may `wait_for` can use
    /// the reserve.
    pub(crate) async fn take(&self, wait_for: bool) -> Taken<'_> {
        loop {
            let room = self.room.notified();
            if let Some(sequence) = self.outstanding.lock().take(wait_for) {
                return Taken {
                    tickets: self,
                    sequence,
                };
            }
            room.await;
        }
    }
}

/// A ticket in use; counts as answered when dropped.
#[derive(Debug)]
pub(crate) struct Taken<'a> {
    tickets: &'a Tickets,
    sequence: u64,
}

impl Taken<'_> {
    /// The ticket as it is to be sent now.
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket {
            session: self.tickets.session,
            sequence: self.sequence,
            all_below: self.tickets.outstanding.lock().all_below(),
        }
    }
}

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.tickets.outstanding.lock().answered(self.sequence);
        self.tickets.room.notify_waiters();
    }
}

/// One program's requests in flight: a sixteenth of the ordinary tickets.
const REQUESTS_MAX: usize = 32;

/// The queues of the programs, by process id.
#[derive(Debug, Default)]
pub(crate) struct Lanes(Mutex<BTreeMap<u32, Arc<Semaphore>>>);

impl Lanes {
    /// Waits only for earlier requests of the same program.
    pub(crate) async fn enter(&self, pid: u32) -> OwnedSemaphorePermit {
        let lane = {
            let mut lanes = self.0.lock();
            if !lanes.contains_key(&pid) {
                lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
            }
            let new = || Arc::new(Semaphore::new(REQUESTS_MAX));
            lanes.entry(pid).or_insert_with(new).clone()
        };
        lane.acquire_owned().await.expect("never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn outstanding_tickets_fit_the_masters_reply_cache(answers in prop::collection::vec(any::<prop::sample::Index>(), 0..2000)) {
            let mut outstanding = Outstanding { next: 1, unanswered: BTreeSet::new() };
            let mut open: Vec<u64> = Vec::new();
            for answer in answers {
                while let Some(sequence) = outstanding.take(open.len().is_multiple_of(3)) {
                    open.push(sequence);
                    if open.len().is_multiple_of(7) { break; }
                }
                prop_assert_eq!(outstanding.all_below(), open.iter().copied().min().unwrap_or(outstanding.next));
                prop_assert!(outstanding.next - outstanding.all_below() <= OUTSTANDING_MAX);
                if !open.is_empty() {
                    let sequence = open.swap_remove(answer.index(open.len()));
                    outstanding.answered(sequence);
                }
            }
        }
    }

    #[test]
    fn a_program_with_many_requests_delays_only_itself() {
        let lanes = Lanes::default();
        let enter = |pid| lanes.enter(pid).now_or_never();
        let mut taken = Vec::from_iter((0..99).filter_map(|_| enter(1)));
        assert!(enter(2).is_some() && enter(1).is_none());
        taken.pop();
        assert!(enter(1).is_some());
    }
}
