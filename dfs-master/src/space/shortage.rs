//! Tracks the writes that wait for space on the minions, and whether old contents can still provide it.

use std::time::Duration;

/// A waiting writer asks again within this time.
const RETRY: Duration = Duration::from_secs(1);
/// The finding that no space can return holds for this long, unless a file shrinks.
const HOPELESS_TERM: Duration = Duration::from_secs(10);

/// Each waiting writer asks within this time, and so learns of an advance.
const ADVANCE_TERM: Duration = Duration::from_secs(5);

/// The state of the writes that do not fit.
#[derive(Debug, Default)]
pub struct Shortage {
    /// The first and the last request of an unbroken series.
    requests: Option<(Duration, Duration)>,
    /// The last removal or truncation.
    freed: Duration,
    hopeless_until: Duration,
    advancing_until: Duration,
}

impl Shortage {
    /// Records a write that does not fit.
    pub(crate) fn note_request(&mut self, now: Duration) {
        self.requests = Some((self.since(now).unwrap_or(now), now));
    }

    /// Records that a file has lost bytes.
    pub(super) fn note_freed(&mut self, now: Duration) {
        (self.freed, self.hopeless_until) = (now, Duration::ZERO);
    }

    /// The time since which writes wait, if any do.
    pub fn since(&self, now: Duration) -> Option<Duration> {
        let current = self.requests.filter(|(_, last)| now < *last + RETRY);
        current.map(|(first, _)| first)
    }

    /// Records the finding of a survey that `began` then: no space can return.
    pub fn give_up(&mut self, began: Duration, now: Duration) {
        if began >= self.freed {
            self.hopeless_until = now + HOPELESS_TERM;
        }
    }

    /// Records that space can return.
    pub fn hope(&mut self) {
        self.hopeless_until = Duration::ZERO;
    }

    /// Records a step of the work that ends in free space, or in the finding that none can return.
    pub fn note_advance(&mut self, now: Duration) {
        self.advancing_until = now + ADVANCE_TERM;
    }

    /// Whether the waiting writes must not give up.
    pub fn is_advancing(&self, now: Duration) -> bool {
        now < self.advancing_until
    }

    /// Whether a write that does not fit must fail at once.
    pub fn is_hopeless(&self, now: Duration) -> bool {
        now < self.hopeless_until
    }
}
