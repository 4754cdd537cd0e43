//! Detects that one thread of a program sends all requests, and that most are answered at once. Pure.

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

#[cfg(test)]
mod tests {
    use super::*;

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
}
