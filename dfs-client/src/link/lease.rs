//! The client's cache lease, timed by its own clock, and the counter that orders replies against
//! recalls.
//!
//! The master waits for a client at most one lease term after a renewal. The client therefore uses
//! its cache for only one term after *sending* the last acknowledged renewal.

use dfs_proto::{id::InodeId, session::Events};
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The origin of a reply, which determines its precedence and whether it may be cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Source {
    /// The log index at which the reply was valid.
    pub(crate) index: u64,
    /// For a leased reply, the recall count at the time of the request.
    pub(crate) stamp: Option<u64>,
    /// With a write lease: the directory of the nearest quota that counts the file.
    pub(crate) quota: Option<InodeId>,
    /// For a predicted reply, the number of its deferred change; otherwise 0.
    pub(crate) deferred: u64,
}

/// A reply from the master.
#[derive(Debug, Clone)]
pub(crate) struct Reply<T> {
    pub(crate) source: Source,
    /// The number of the write lease granted with the reply.
    pub(crate) writes: Option<u64>,
    pub(crate) answer: T,
}

/// The lease that covers all of a client's cached metadata.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    /// The expiry, in monotonic nanoseconds.
    until: AtomicU64,
    /// The end of a suspension, in monotonic nanoseconds.
    suspended: AtomicU64,
    recalls: AtomicU64,
    /// Stamps below this are invalid.
    floor: AtomicU64,
    /// The last deferred change of the sessions that have ended.
    abandoned: AtomicU64,
    /// The last unprocessed event that the master may not have waited for, or 0.
    missed: AtomicU64,
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

impl Lease {
    /// Returns how much longer the cache may be used; zero if expired, suspended or behind its recalls.
    pub(crate) fn left(&self, now: Duration) -> Duration {
        let now = nanos(now);
        // The expiry comes first: a renewal follows the note of its missed events.
        let until = self.until.load(Ordering::Acquire);
        if now < self.suspended.load(Ordering::Acquire) || self.missed.load(Ordering::Acquire) != 0
        {
            return Duration::ZERO;
        }
        Duration::from_nanos(until.saturating_sub(now))
    }

    /// Whether the renewals so far expire by this time.
    pub(crate) fn ends_by(&self, time: Duration) -> bool {
        self.until.load(Ordering::Acquire) <= nanos(time)
    }

    /// Applies an acknowledged renewal that was sent at `sent`. The cache survives a gap, because the
    /// master queues every recall. It does not survive a suspension.
    pub(crate) fn renew(&self, sent: Duration, term: Duration, now: Duration) {
        let suspended = self.suspended.load(Ordering::Acquire);
        if nanos(now) < suspended || self.until.load(Ordering::Acquire) <= suspended {
            self.forget_all();
        }
        self.until.fetch_max(nanos(sent + term), Ordering::AcqRel);
    }

    /// Records the arrival of events, before their renewal.
    pub(crate) fn note_events(&self, reply: &Events, now: Duration) {
        if reply.events.is_empty() {
            self.missed.store(0, Ordering::Release);
        } else if self.ends_by(now) {
            self.missed.store(reply.last, Ordering::Release);
        }
    }

    /// Records that the events up to `number` are processed.
    pub(crate) fn note_heard(&self, number: u64) {
        if self.missed.load(Ordering::Acquire) <= number {
            self.missed.store(0, Ordering::Release);
        }
    }

    /// Whether no change of another client has passed a recall of this one.
    pub(crate) fn is_unbroken(&self, now: Duration) -> bool {
        !self.left(now).is_zero()
    }

    /// Whether the recalls of all changes that had completed at `time` are processed.
    pub(crate) fn has_heard_until(&self, time: Duration) -> bool {
        !self.ends_by(time) && self.missed.load(Ordering::Acquire) == 0
    }

    /// Disables caching until `until`, because a change by this client may still apply without a
    /// recall.
    pub(crate) fn suspend(&self, until: Duration) {
        self.suspended.fetch_max(nanos(until), Ordering::AcqRel);
        self.forget_all();
    }

    /// Invalidates everything requested so far.
    pub(crate) fn forget_all(&self) {
        self.floor.fetch_max(self.recall(), Ordering::AcqRel);
    }

    /// Voids the predictions up to deferred change `number`, because their session has ended.
    pub(crate) fn abandon(&self, number: u64) {
        self.abandoned.fetch_max(number, Ordering::AcqRel);
    }

    /// Returns the last deferred change whose prediction is void.
    pub(crate) fn abandoned(&self) -> u64 {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Counts a recall and returns its number.
    pub(crate) fn recall(&self) -> u64 {
        self.recalls.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// Returns the stamp for a request sent now.
    pub(crate) fn stamp(&self) -> u64 {
        self.recalls.load(Ordering::Acquire)
    }

    /// Whether no global invalidation has occurred since this stamp.
    pub(crate) fn keeps(&self, stamp: u64) -> bool {
        stamp >= self.floor.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_lease_lasts_one_term_from_the_sending_of_the_renewal() {
        let lease = Lease::default();
        assert_eq!(lease.left(at(1)), Duration::ZERO);
        lease.renew(at(1), at(8), at(3));
        assert_eq!(lease.left(at(3)), at(6));
        assert_eq!(lease.left(at(9)), Duration::ZERO);
    }

    #[test]
    fn a_gap_suspends_the_cache_until_its_events_are_processed() {
        let lease = Lease::default();
        lease.renew(at(1), at(8), at(1));
        let before = lease.stamp();
        let reply = Events {
            last: 7,
            synced_index: 0,
            now: dfs_proto::time::Timestamp::EPOCH,
            events: vec![dfs_proto::session::Event::ReturnSpace],
        };
        lease.note_events(&reply, at(14));
        lease.renew(at(14), at(8), at(14));
        lease.note_heard(6);
        assert_eq!(lease.left(at(14)), Duration::ZERO);
        lease.note_heard(7);
        assert_eq!(lease.left(at(14)), at(8));
        assert!(lease.keeps(before));
    }

    #[test]
    fn a_suspension_disables_and_invalidates_the_cache() {
        let lease = Lease::default();
        lease.renew(at(1), at(8), at(1));
        let before = lease.stamp();
        lease.suspend(at(5));
        assert_eq!(lease.left(at(2)), Duration::ZERO);
        assert_eq!(lease.left(at(5)), at(4));
        assert!(!lease.keeps(before));
    }
}
