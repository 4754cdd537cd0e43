//! Detects stalls of the master process, during which no heartbeat or renewal could arrive.
//!
//! A separate task samples the clock, and a late sample indicates a stall. A long tick does not:
//! the master still receives heartbeats while it waits for a slow disk.

use dfs_host::{clock::Clock, task};
use dfs_proto::time::Timestamp;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio_util::task::AbortOnDropHandle;

/// The interval between clock samples.
const INTERVAL: Duration = Duration::from_millis(500);
/// A sample delayed by more than this indicates a stall.
const LATE: Duration = Duration::from_secs(2);

/// A leap of the wall clock by more than this may follow a restore.
const LEAP: Duration = Duration::from_secs(1);
/// So may a stall of this length, where the hypervisor advances both clocks.
const STALL_OF_RESTORE: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct Samples {
    last: Option<Duration>,
    stalled: Duration,
}

impl Samples {
    fn sample(&mut self, now: Duration) {
        let since = now.saturating_sub(self.last.unwrap_or(now));
        let late = since.saturating_sub(INTERVAL);
        self.last = Some(now);
        if late > LATE {
            self.stalled += late;
        }
    }
}

/// Samples the clock every [`INTERVAL`].
#[derive(Debug, Default)]
pub(crate) struct Awake(Arc<Mutex<Samples>>);

impl Awake {
    /// Samples until the returned handle is dropped.
    pub(crate) fn watch(&self, clock: &Arc<dyn Clock>) -> AbortOnDropHandle<()> {
        let (samples, clock) = (Arc::clone(&self.0), Arc::clone(clock));
        AbortOnDropHandle::new(task::spawn(async move {
            loop {
                tokio::time::sleep(INTERVAL).await;
                samples.lock().sample(clock.monotonic());
            }
        }))
    }

    /// Returns the time spent stalled since the last call.
    pub(super) fn stalled(&self, now: Duration) -> Duration {
        let mut samples = self.0.lock();
        samples.sample(now);
        std::mem::take(&mut samples.stalled)
    }
}

/// Notices that the machine may have returned to a snapshot of its memory.
///
/// The process continues there as if nothing had happened, and has forgotten the leases that it granted
/// later. Only its clocks tell: one of them leaps forward, or the clients see the wall clock lag.
#[derive(Debug, Default)]
pub(super) struct Leaps {
    /// An upper bound on the wall clock less the monotonic one, in nanoseconds.
    offset: Option<i128>,
}

impl Leaps {
    /// Takes a reading of the wall clock between two monotonic ones, and the time of a stall.
    pub(super) fn note(
        &mut self,
        (before, wall, after): (Duration, Timestamp, Duration),
        stalled: Duration,
    ) -> bool {
        let nanos = |time: Duration| i128::try_from(time.as_nanos()).unwrap_or(0);
        let known = self.offset.replace(wall.as_nanos() - nanos(before));
        let least = wall.as_nanos() - nanos(after);
        stalled >= STALL_OF_RESTORE || known.is_some_and(|known| least > known + nanos(LEAP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leap_forward_or_a_long_stall_suggests_a_restore() {
        let (at, mut leaps) = (Duration::from_secs, Leaps::default());
        let mut note = |before, seconds, after, stalled| {
            leaps.note(
                (at(before), Timestamp { seconds, nanos: 0 }, at(after)),
                at(stalled),
            )
        };
        assert!(!note(1, 1001, 1, 0));
        assert!(
            !note(2, 1009, 9, 0),
            "the process paused between the readings"
        );
        assert!(!note(10, 1010, 10, 5));
        assert!(note(11, 1014, 11, 0));
        assert!(!note(12, 900, 12, 0), "set back");
        assert!(note(112, 1000, 112, 99));
    }

    #[test]
    fn a_long_tick_is_no_stall_but_a_stall_during_it_counts() {
        let at = Duration::from_secs;
        let awake = Awake::default();
        assert_eq!(awake.stalled(at(100)), Duration::ZERO);
        for second in 101..110 {
            awake.0.lock().sample(at(second));
        }
        assert_eq!(awake.stalled(at(110)), Duration::ZERO, "sampled on time");
        for second in [111, 141, 142] {
            awake.0.lock().sample(at(second));
        }
        assert_eq!(awake.stalled(at(143)), at(30) - INTERVAL);
        assert_eq!(awake.stalled(at(144)), Duration::ZERO, "once");
    }
}
