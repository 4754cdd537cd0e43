//! Estimates the bandwidth of the replies of minions, to limit read-ahead and hedged reads. Pure.
//!
//! On a slow network, prefetches delay the reads that a program waits for. Bandwidth is therefore
//! measured under load. No estimate decides whether a request fails.

use std::time::Duration;

/// Minimum bytes in flight for a sample. With fewer, the time measures latency instead of
/// bandwidth.
const LOAD_BYTES: u64 = 512 << 10;

/// The averaging window, in time under load.
const MEMORY: Duration = Duration::from_secs(2);

/// Minimum time under load for an estimate.
const MEMORY_MIN: Duration = Duration::from_millis(20);

/// The in-flight limit, as transfer time.
pub(crate) const AT_ONCE: Duration = Duration::from_secs(1);

/// The in-flight limit while there is no estimate.
const UNKNOWN_BYTES: u64 = 8 << 20;

/// The bytes in a millisecond while there is no estimate: half a gigabit.
const ASSUMED_RATE: u64 = 64 << 10;

/// The queueing delay from which the link counts as congested.
const CONGESTED: Duration = Duration::from_millis(200);

/// The transfers in flight, and the bandwidth so far.
#[derive(Debug, Default)]
pub(crate) struct Flow {
    in_flight: u64,
    /// The time of the last completion under load, or of the start of the load. Unfinished
    /// transfers do not count, because a stalled peer is not a slow network.
    at: Duration,
    /// Bytes that arrived under load, and how long that took.
    bytes: u64,
    time: Duration,
}

impl Flow {
    /// Starts a transfer.
    pub(crate) fn begin(&mut self, bytes: u32, now: Duration) {
        if !self.is_loaded() {
            self.at = now;
        }
        self.in_flight += u64::from(bytes);
    }

    /// Ends a transfer, completed or abandoned.
    pub(crate) fn end(&mut self, bytes: u32, arrived: bool, now: Duration) {
        if self.is_loaded() {
            self.time += now.saturating_sub(self.at);
            self.at = now;
            self.bytes += if arrived { u64::from(bytes) } else { 0 };
        }
        if self.bytes == 0 && self.time >= AT_ONCE {
            // Nothing has arrived yet. Assume a slow network until something does.
            (self.bytes, self.time) = (LOAD_BYTES / 32, AT_ONCE / 32);
        }
        while self.time > MEMORY {
            self.time /= 2;
            self.bytes /= 2;
        }
        self.in_flight = self.in_flight.saturating_sub(u64::from(bytes));
    }

    /// Whether the bytes in flight take less than `time` to transfer.
    pub(crate) fn has_room(&self, time: Duration) -> bool {
        let most = self.within(time).unwrap_or(UNKNOWN_BYTES);
        self.in_flight < most.max(LOAD_BYTES)
    }

    /// Returns the estimated bytes transferred within `time`.
    pub(crate) fn within(&self, time: Duration) -> Option<u64> {
        let known = self.bytes > 0 && self.time >= MEMORY_MIN;
        let within = u128::from(self.bytes) * time.as_micros() / self.time.as_micros().max(1);
        known.then(|| u64::try_from(within).unwrap_or(u64::MAX))
    }

    /// The estimated time until the bytes in flight have arrived.
    pub(crate) fn delay(&self) -> Duration {
        let rate = self
            .within(Duration::from_millis(1))
            .unwrap_or(ASSUMED_RATE);
        Duration::from_millis(self.in_flight / rate.max(1))
    }

    /// Whether a further transfer would wait behind the bytes in flight.
    pub(crate) fn is_congested(&self) -> bool {
        let is_exceeded = |most| self.in_flight >= most;
        self.is_loaded() && self.within(CONGESTED).is_some_and(is_exceeded)
    }

    fn is_loaded(&self) -> bool {
        self.in_flight >= LOAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u32 = 1 << 20;

    /// Fetches so many MiB one after the other, each in `took`.
    fn fetch(flow: &mut Flow, now: &mut Duration, count: u32, took: Duration) {
        for _ in 0..count {
            flow.begin(MIB, *now);
            *now += took;
            flow.end(MIB, true, *now);
        }
    }

    #[test]
    fn the_limit_follows_a_drop_in_bandwidth() {
        let (mut flow, mut now) = (Flow::default(), Duration::from_secs(100));
        fetch(&mut flow, &mut now, 500, Duration::from_millis(10));
        flow.begin(4 * MIB, now);
        assert!(flow.has_room(AT_ONCE) && !flow.is_congested());
        flow.end(4 * MIB, true, now);
        fetch(&mut flow, &mut now, 20, Duration::from_secs(1));
        flow.begin(4 * MIB, now);
        assert!(!flow.has_room(AT_ONCE) && flow.is_congested());
    }

    #[test]
    fn an_abandoned_first_transfer_suggests_a_slow_network_until_one_arrives() {
        let (mut flow, mut now) = (Flow::default(), Duration::from_secs(100));
        flow.begin(MIB, now);
        now += Duration::from_secs(3);
        flow.end(MIB, false, now);
        assert!(flow.within(AT_ONCE) < Some(MIB.into()));
        fetch(&mut flow, &mut now, 1, Duration::from_millis(10));
        assert!(flow.within(AT_ONCE) > Some(20 * u64::from(MIB)));
    }
}
