//! The rate limiter for background work: re-replication, compaction, punching and scrubbing.
//!
//! All background work on a minion shares one rate. While requests arrive, it slows to an eighth,
//! or to half for a block with one replica left. It never stops, so repair progresses even on a
//! minion that is always busy.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Large jobs acquire budget in parts of this size, so that urgent work can interleave.
const PART_BYTES: u32 = 1 << 20;

/// How long the minion counts as busy after a request.
const BUSY_FOR: Duration = Duration::from_millis(20);
/// Polling interval while the minion is busy.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The share of the rate that work gets while the minion is busy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Urgency {
    /// An eighth of the rate.
    Someday,
    /// Half of the rate: data is at risk of permanent loss.
    Now,
}

impl Urgency {
    fn share(self) -> u32 {
        match self {
            Urgency::Someday => 8,
            Urgency::Now => 2,
        }
    }
}

/// Computes when work may proceed. Pure: the caller supplies the time.
#[derive(Debug)]
struct Budget {
    /// Bytes per second on an idle minion.
    rate: u64,
    /// The time of the last request.
    request: Option<Duration>,
    /// The earliest start of the next job.
    next: Duration,
}

impl Budget {
    /// Returns how long the first queued job must wait before polling again, or `None` if it may
    /// start.
    fn wait(&self, now: Duration, bytes: usize, urgency: Urgency) -> Option<Duration> {
        let makes_way_until = self.next + self.takes(bytes) * (urgency.share() - 1);
        let is_busy = self.request.is_some_and(|last| now < last + BUSY_FOR);
        match self.next.checked_sub(now) {
            Some(early) if !early.is_zero() => Some(early),
            _ if is_busy && now < makes_way_until => Some(POLL_INTERVAL),
            _ => None,
        }
    }

    /// Charges a job of `bytes` that starts now.
    fn begin(&mut self, now: Duration, bytes: usize) {
        self.next = now + self.takes(bytes);
    }

    fn takes(&self, bytes: usize) -> Duration {
        let nanos = bytes as u128 * 1_000_000_000 / u128::from(self.rate);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

/// The budget shared by all background work of a minion.
pub(crate) struct Pace {
    epoch: Instant,
    budget: Mutex<Budget>,
    /// Held by the job at the head of the wait queue.
    turn: tokio::sync::Mutex<()>,
}

impl Pace {
    /// Creates a limiter of `rate` bytes per second.
    pub(crate) fn new(rate: u64) -> Pace {
        Pace {
            epoch: Instant::now(),
            budget: Mutex::new(Budget {
                rate: rate.max(1),
                request: None,
                next: Duration::ZERO,
            }),
            turn: tokio::sync::Mutex::default(),
        }
    }

    /// Records a foreground request.
    pub(crate) fn request(&self) {
        self.budget.lock().request = Some(self.epoch.elapsed());
    }

    /// Acquires budget for reading a whole block of `bytes`, in parts.
    pub(crate) async fn turns(&self, bytes: u32, urgency: Urgency) {
        for _ in 0..bytes.div_ceil(PART_BYTES) {
            self.turn(PART_BYTES as usize, urgency).await;
        }
    }

    /// Acquires budget for `bytes`. Callers are served in arrival order.
    pub(crate) async fn turn(&self, bytes: usize, urgency: Urgency) {
        let _turn = self.turn.lock().await;
        loop {
            let wait = {
                let mut budget = self.budget.lock();
                let now = self.epoch.elapsed();
                let wait = budget.wait(now, bytes, urgency);
                if wait.is_none() {
                    budget.begin(now, bytes);
                }
                wait
            };
            match wait {
                Some(wait) => sleep(wait).await,
                None => return,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: usize = 1 << 20;
    const MS: Duration = Duration::from_millis(1);

    /// Returns the MiB processed in ten seconds at 64 MiB/s, with one request per `every`
    /// milliseconds.
    fn worked(urgency: Urgency, every: u32) -> u32 {
        let mut budget = Budget {
            rate: 64 << 20,
            request: None,
            next: Duration::ZERO,
        };
        let mut steps = 0;
        for ms in 0..10_000 {
            let now = MS * ms;
            if ms % every == 0 {
                budget.request = Some(now);
            }
            if budget.wait(now, STEP, urgency).is_none() {
                budget.begin(now, STEP);
                steps += 1;
            }
        }
        steps
    }

    #[test]
    fn background_work_reaches_its_rate_and_yields_to_requests() {
        let about = |steps: u32, rate: u32| {
            let least_and_most = rate * 9..=rate * 10 + 1;
            assert!(least_and_most.contains(&steps), "{steps} MiB in 10 s");
        };
        let never = 20_000;
        about(worked(Urgency::Someday, never), 64);
        about(worked(Urgency::Now, never), 64);
        about(worked(Urgency::Now, 3), 32);
        about(worked(Urgency::Someday, 3), 8);
    }

    #[test]
    fn occasional_requests_throttle_background_work_briefly() {
        let steps = worked(Urgency::Someday, 100);
        // Busy for 20 ms of 100.
        assert!((450..600).contains(&steps), "{steps} MiB in 10 s");
    }
}
