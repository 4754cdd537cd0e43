//! Detects stalls of the master process, during which no heartbeat or renewal could arrive.
//!
//! A separate task samples the clock, and a late sample indicates a stall. A long tick does not:
//! the master still receives heartbeats while it waits for a slow disk.

use dfs_host::{clock::Clock, task};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio_util::task::AbortOnDropHandle;

/// The interval between clock samples.
const INTERVAL: Duration = Duration::from_millis(500);
/// A sample delayed by more than this indicates a stall.
const LATE: Duration = Duration::from_secs(2);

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

#[cfg(test)]
mod tests {
    use super::*;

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
