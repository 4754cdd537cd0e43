//! Estimates the master's clock, for the times of writes and deferred changes (N7). Pure.
//!
//! Build tools need a later change to have a later time. Two rules provide that:
//!
//! - A time in a reply is a lower bound on the master's clock. The estimate follows the best recent
//!   bound, so a delayed reply does not set it back.
//! - Each time is later than all that this client has issued or seen.

use dfs_proto::time::Timestamp;
use parking_lot::Mutex;
use std::{
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

/// A bound counts for one to two such periods, because the two clocks drift apart.
const PERIOD: Duration = Duration::from_secs(15);

/// The furthest that a time runs ahead of the estimate. The master accepts as much in a batch.
const AHEAD_MAX_NS: i64 = 1_000_000_000;

/// The best lower bounds on the offset in the current and the previous period.
#[derive(Debug, Clone, Copy)]
struct Bounds {
    since: Duration,
    current: i64,
    previous: i64,
}

/// The master's clock as this client knows it. Arguments of type `Duration` are monotonic times.
#[derive(Debug, Default)]
pub(crate) struct MasterClock {
    /// The master's clock less the monotonic one, in nanoseconds.
    offset: AtomicI64,
    /// The latest time that was issued or seen, in nanoseconds.
    latest: AtomicI64,
    bounds: Mutex<Option<Bounds>>,
}

impl MasterClock {
    /// Records that the master's clock showed `time` at a moment between `sent` and `received`.
    pub(crate) fn sample(&self, time: Timestamp, sent: Duration, received: Duration) {
        let offset = |at| nanos(time).saturating_sub(monotonic_nanos(at));
        let (least, most) = (offset(received), offset(sent));
        let mut bounds = self.bounds.lock();
        // An offset above the upper bound proves that the master's clock has fallen behind.
        let known = bounds.filter(|_| self.offset.load(Relaxed) <= most);
        let (since, current, previous) = match known {
            Some(known) if received < known.since + PERIOD => {
                (known.since, known.current.max(least), known.previous)
            }
            Some(known) => (received, least, known.current),
            None => (received, least, least),
        };
        *bounds = Some(Bounds {
            since,
            current,
            previous,
        });
        self.offset.store(current.max(previous), Relaxed);
    }

    /// Whether a `time` of the master, from after `sent`, shows that its clock has lost over a second.
    pub(crate) fn has_lost_time(&self, time: Timestamp, sent: Duration) -> bool {
        self.estimate(sent).saturating_sub(nanos(time)) > AHEAD_MAX_NS
    }

    /// Records the time of a change. A time from a clock that was far ahead is ignored.
    pub(crate) fn observe(&self, time: Timestamp, now: Duration) {
        let time = nanos(time);
        if time > self.latest.load(Relaxed) && time - AHEAD_MAX_NS < self.estimate(now) {
            self.latest.fetch_max(time, Relaxed);
        }
    }

    /// Issues the time for a change.
    pub(crate) fn issue(&self, now: Duration) -> Timestamp {
        let estimate = self.estimate(now);
        let limit = estimate.saturating_add(AHEAD_MAX_NS);
        let next = |latest: i64| latest.saturating_add(1).clamp(estimate, limit);
        let (Ok(latest) | Err(latest)) =
            (self.latest).fetch_update(Relaxed, Relaxed, |latest| Some(next(latest)));
        Timestamp::from_nanos(next(latest).into())
    }

    fn estimate(&self, now: Duration) -> i64 {
        monotonic_nanos(now).saturating_add(self.offset.load(Relaxed))
    }
}

fn nanos(time: Timestamp) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

fn monotonic_nanos(time: Duration) -> i64 {
    i64::try_from(time.as_nanos()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// The master's time at a monotonic time, in milliseconds.
    fn master(ms: i128) -> Timestamp {
        Timestamp::from_nanos((1_700_000_000_000 + ms) * 1_000_000)
    }

    fn clock() -> MasterClock {
        let clock = MasterClock::default();
        clock.sample(master(0), MS(0), MS(1));
        clock
    }

    #[test]
    fn a_delayed_reply_does_not_set_the_clock_back() {
        let clock = clock();
        clock.sample(master(2500), MS(1), MS(2520));
        assert_eq!(clock.issue(MS(3001)), master(3000));
        clock.sample(master(5000), MS(2520), MS(100_000));
        assert_eq!(clock.issue(MS(100_001)), master(100_000), "after a freeze");
    }

    #[test]
    fn a_change_is_later_than_all_that_were_issued_or_seen() {
        let clock = clock();
        clock.observe(master(120), MS(100));
        let first = clock.issue(MS(100));
        assert!(master(120) < first && first < clock.issue(MS(100)));
        clock.observe(master(3_600_000), MS(200));
        assert_eq!(clock.issue(MS(201)), master(200), "a wrong clock's time");
    }

    #[test]
    fn the_estimate_follows_drift_and_steps_of_the_master() {
        let clock = clock();
        for at in [20_000, 40_000] {
            clock.sample(master(i128::from(at) - 5), MS(at - 2500), MS(at));
        }
        assert_eq!(clock.issue(MS(41_005)), master(41_000));
        clock.sample(master(-60_000), MS(42_000), MS(42_000));
        assert!(clock.issue(MS(42_000)) <= master(-59_000));
        assert_eq!(clock.issue(MS(44_000)), master(-58_000));
    }
}
