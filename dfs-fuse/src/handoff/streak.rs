//! Detects that one thread of a program sends all requests. Pure.

/// Requests in a row that start a streak. Starting and ending one costs about four wake-ups.
const REQUESTS_MIN: u32 = 16;

/// The latest run of requests from one caller.
#[derive(Debug, Default)]
pub(super) struct Streak {
    /// The caller's thread id.
    caller: u32,
    requests: u32,
    is_on: bool,
}

impl Streak {
    /// Counts a request. The kernel sends its own requests as caller 0.
    pub(super) fn note(&mut self, caller: u32) {
        if caller == 0 {
            return;
        }
        if caller != self.caller {
            // The programs of a script continue each other's streak.
            self.is_on &= self.requests >= REQUESTS_MIN;
            (self.caller, self.requests) = (caller, 0);
        }
        self.requests = self.requests.saturating_add(1);
        self.is_on |= self.requests >= REQUESTS_MIN;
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
            (0..requests).for_each(|_| streak.note(caller));
        }
        streak.caller()
    }

    #[test]
    fn only_a_lone_caller_has_a_streak() {
        assert_eq!(after(&[(7, 15)]), None);
        assert_eq!(after(&[(7, 8), (0, 3), (7, 8)]), Some(7));
        assert_eq!(after(&[(0, 99)]), None);
        assert_eq!(after(&[(7, 16), (8, 1)]), Some(8), "the next program");
        assert_eq!(after(&[(7, 16), (8, 1), (7, 1)]), None, "two at once");
    }
}
