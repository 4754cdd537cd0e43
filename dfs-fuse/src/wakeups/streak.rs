//! Detects that one thread of a program sends all requests, and serves it faster: polls for the next one, on
//! its processor.
//!
//! A request thread must not look for the program's processor itself. Reading a program's state blocks during
//! its execve(2), which itself waits for the mount to close its files.

use dfs_host::{clock::Clock, procfs};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sched::{CpuSet, sched_getaffinity, sched_setaffinity},
    unistd::Pid,
};
use std::{os::fd::BorrowedFd, time::Duration};

/// Requests in a row that start a streak. Starting and ending one costs about four wake-ups.
pub(super) const REQUESTS_MIN: u32 = 16;

/// The requests that one wait for the cluster cancels. A streak does not shorten such a wait.
const WAIT_COST: u32 = 4;

/// The latest run of requests from one caller.
#[derive(Debug, Default)]
pub(super) struct Streak {
    /// The caller's thread id.
    caller: u32,
    /// Its requests, less the cost of waits; at most twice [`REQUESTS_MIN`].
    requests: u32,
    /// The requests of caller 0 since the last of this one.
    unknown: u32,
    is_on: bool,
}

impl Streak {
    /// Counts a request. Caller 0 is the kernel, or any thread outside the mount's pid namespace.
    pub(super) fn note(&mut self, caller: u32, has_waited: bool) {
        if caller == 0 {
            self.unknown += 1;
            if self.unknown >= REQUESTS_MIN {
                *self = Streak::default();
            }
            return;
        }
        self.unknown = 0;
        if caller != self.caller {
            // The programs of a script continue each other's streak.
            self.is_on &= self.requests >= REQUESTS_MIN;
            (self.caller, self.requests) = (caller, 0);
        }
        self.requests = match has_waited {
            true => self.requests.saturating_sub(WAIT_COST),
            false => (self.requests + 1).min(2 * REQUESTS_MIN),
        };
        self.is_on = self.requests >= if self.is_on { 1 } else { REQUESTS_MIN };
    }

    /// Returns the caller during a streak.
    pub(super) fn caller(&self) -> Option<u32> {
        self.is_on.then_some(self.caller)
    }
}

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

/// A request thread that may be pinned. Dropping it restores the affinity of the process.
#[derive(Debug)]
pub(super) struct Follower {
    pub(super) thread: Pid,
    pinned: Option<usize>,
}

impl Follower {
    pub(super) fn new(thread: Pid) -> Follower {
        Follower {
            thread,
            pinned: None,
        }
    }

    /// Moves the thread to the processor on which thread `caller` last ran, if the mount may use it.
    pub(super) fn follow(&mut self, caller: u32) {
        let stat = procfs::read_blocking(format!("/proc/{caller}/stat").as_ref());
        let stat = stat.unwrap_or_default();
        let processor = procfs::stat_field(&stat, 39).and_then(|field| field.parse().ok());
        if processor != self.pinned {
            self.pin(processor);
        }
    }

    fn pin(&mut self, processor: Option<usize>) {
        self.pinned = processor;
        let pinned = sched_getaffinity(Pid::this()).and_then(|mut set| {
            if let Some(processor) = processor.filter(|one| set.is_set(*one) == Ok(true)) {
                set = CpuSet::new();
                set.set(processor)?;
            }
            sched_setaffinity(self.thread, &set)
        });
        if let Err(error) = pinned {
            tracing::debug!("cannot move a request thread: {error}");
        }
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        if self.pinned.is_some() {
            self.pin(None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::{sched::sched_getcpu, unistd::gettid};

    fn after(runs: &[(u32, u32)]) -> Option<u32> {
        let mut streak = Streak::default();
        for &(caller, requests) in runs {
            (0..requests).for_each(|_| streak.note(caller, false));
        }
        streak.caller()
    }

    #[test]
    fn frequent_waits_for_the_cluster_end_a_streak() {
        let lasts = |wait_every: u32| {
            let mut streak = Streak::default();
            (1..200).for_each(|count| streak.note(7, count > 50 && count % wait_every == 0));
            streak.caller().is_some()
        };
        assert_eq!([lasts(2), lasts(10)], [false, true]);
    }

    #[test]
    fn only_a_lone_caller_has_a_streak() {
        assert_eq!(after(&[(7, 15)]), None);
        assert_eq!(after(&[(7, 8), (0, 3), (7, 8)]), Some(7));
        assert_eq!(after(&[(7, 99), (0, 16)]), None);
        assert_eq!(after(&[(7, 16), (8, 1)]), Some(8), "the next program");
        assert_eq!(after(&[(7, 16), (8, 1), (7, 1)]), None, "two at once");
    }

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

    #[test]
    fn a_thread_is_pinned_only_while_it_follows() {
        let affinity = || sched_getaffinity(Pid::from_raw(0)).unwrap();
        let test = move || {
            let (before, mut follower) = (affinity(), Follower::new(gettid()));
            follower.follow(gettid().as_raw().cast_unsigned());
            let mut here = CpuSet::new();
            here.set(sched_getcpu().unwrap()).unwrap();
            assert_eq!(affinity(), here);
            drop(follower);
            assert_eq!(affinity(), before);
        };
        // The main thread's affinity stands for that of the process.
        std::thread::spawn(test).join().unwrap();
    }
}
