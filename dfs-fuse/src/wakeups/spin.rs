//! Polls for the next request instead of sleeping, within a budget of wasted time.

use dfs_host::clock::Clock;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::{os::fd::BorrowedFd, time::Duration};

/// The longest poll. A program's own work between two requests is usually shorter.
const SPIN_MAX: Duration = Duration::from_micros(100);

/// Failed polls take at most one part in this many of the time.
const WASTE_SHARE: u32 = 16;

/// The unused time that counts toward the budget.
const SAVED_MAX: Duration = Duration::from_millis(100);

/// Waits until `device` has a request, for about [`SPIN_MAX`] at most. Returns the time wasted.
///
/// The loop yields, so that a program on this processor can send that request. A busy thread there
/// takes a whole time slice instead, which also counts as waste.
pub(super) fn until_request(device: BorrowedFd<'_>, clock: &dyn Clock) -> Duration {
    let since = clock.monotonic();
    loop {
        let has_request = poll(
            &mut [PollFd::new(device, PollFlags::POLLIN)],
            PollTimeout::ZERO,
        ) != Ok(0);
        let waited = clock.monotonic().saturating_sub(since);
        if waited > SPIN_MAX {
            return waited;
        }
        if has_request {
            return Duration::ZERO;
        }
        std::thread::yield_now();
    }
}

/// Limits the time that failed polls waste. Pure.
#[derive(Debug, Default)]
pub(super) struct Budget {
    resume_at: Duration,
}

impl Budget {
    pub(super) fn allows(&self, now: Duration) -> bool {
        self.resume_at <= now
    }

    pub(super) fn spend(&mut self, wasted: Duration, now: Duration) {
        let from = self.resume_at.max(now.saturating_sub(SAVED_MAX));
        // A stopped process wastes any amount of time.
        self.resume_at = from + (wasted * WASTE_SHARE).min(2 * SAVED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_that_always_fail_take_a_small_share_of_the_time() {
        let (mut budget, mut wasted) = (Budget::default(), Duration::ZERO);
        let (start, length) = (Duration::from_secs(60), Duration::from_secs(10));
        let mut now = start;
        while now < start + length {
            if budget.allows(now) {
                budget.spend(SPIN_MAX, now);
                wasted += SPIN_MAX;
            }
            now += 2 * SPIN_MAX;
        }
        let share = length / WASTE_SHARE;
        assert!((share..share + SAVED_MAX).contains(&wasted), "{wasted:?}");
    }
}
