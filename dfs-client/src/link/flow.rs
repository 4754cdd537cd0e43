//! Flow control for one network direction: estimates bandwidth and limits the bytes in flight.
//! Pure.
//!
//! On a slow network, excess requests time out in the queue, and their retries double the load.
//! Bandwidth is therefore measured under load, and at most one second's worth of data may be in
//! flight. Timeouts are extended by the expected queueing delay.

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

/// Queueing delay that the normal timeouts already cover.
const BEHIND_MIN: Duration = Duration::from_millis(200);

/// Maximum extension of a timeout.
pub(crate) const BEHIND_MAX: Duration = Duration::from_secs(30);

/// One direction.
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

    /// Starts a transfer if the in-flight limit allows it.
    pub(crate) fn try_begin(&mut self, bytes: u32, now: Duration) -> bool {
        let room = self.has_room(AT_ONCE);
        if room {
            self.begin(bytes, now);
        }
        room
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

    /// Returns the timeout extension for a request queued behind all bytes in flight.
    pub(crate) fn behind(&self) -> Duration {
        let second = Duration::from_secs(1);
        let Some(a_second) = self.within(second).filter(|_| self.is_loaded()) else {
            return Duration::ZERO;
        };
        let behind = second.mul_f64(self.in_flight as f64 / a_second.max(1) as f64);
        match behind < BEHIND_MIN {
            true => Duration::ZERO,
            // Allow for unknown competing traffic.
            false => (behind * 2).min(BEHIND_MAX),
        }
    }

    fn is_loaded(&self) -> bool {
        self.in_flight >= LOAD_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::VecDeque;

    const MIB: u64 = 1 << 20;
    /// The timeout of an append without queueing.
    const PATIENCE: Duration = Duration::from_millis(2500);
    const TICK: Duration = Duration::from_millis(1);

    /// A FIFO network and a client that saturates it.
    struct Network {
        flow: Flow,
        now: Duration,
        /// Each transfer's start time, remaining bytes and last computed deadline.
        queue: VecDeque<(Duration, u64, Duration)>,
        arrived: u64,
        longest: Duration,
    }

    impl Network {
        fn new() -> Network {
            Network {
                flow: Flow::default(),
                now: Duration::from_secs(100),
                queue: VecDeque::new(),
                arrived: 0,
                longest: Duration::ZERO,
            }
        }

        /// Simulates `time` at `rate` bytes per second; returns the number of timeouts.
        fn pass(&mut self, time: Duration, rate: u64) -> u32 {
            let (until, mut late) = (self.now + time, 0);
            while self.now < until {
                while self.queue.len() < 64 && self.flow.try_begin(1 << 20, self.now) {
                    let until = self.now + PATIENCE + self.flow.behind();
                    self.queue.push_back((self.now, MIB, until));
                }
                self.now += TICK;
                // A waiter recomputes its deadline when it expires.
                let behind = self.flow.behind();
                for (since, _, until) in &mut self.queue {
                    if self.now <= *until {
                        break;
                    }
                    *until = *since + PATIENCE + behind;
                }
                let mut brings = rate / 1000;
                while let Some((since, left, until)) = self.queue.front_mut() {
                    let now = brings.min(*left);
                    *left -= now;
                    brings -= now;
                    let waited = self.now - *since;
                    let too_late = self.now > *until;
                    if *left > 0 && !too_late {
                        break;
                    }
                    late += u32::from(too_late);
                    self.arrived += if too_late { 0 } else { MIB };
                    self.longest = self.longest.max(waited);
                    self.flow.end(1 << 20, !too_late, self.now);
                    self.queue.pop_front();
                }
            }
            late
        }
    }

    proptest! {
        /// From 5 Mbit/s to 10 Gbit/s, nothing times out and the network is saturated. Queueing
        /// delay is little more than a second.
        #[test]
        fn a_slow_network_causes_no_timeouts(
            (slowest, doubled) in (600u64 << 10..1200 << 10, 0u32..10),
        ) {
            let rate = slowest << doubled;
            let mut network = Network::new();
            prop_assert_eq!(network.pass(Duration::from_secs(30), rate), 0);
            (network.arrived, network.longest) = (0, Duration::ZERO);
            prop_assert_eq!(network.pass(Duration::from_secs(30), rate), 0);
            prop_assert!(network.arrived + 2 * MIB >= rate / 1000 * 30_000, "{} of {rate}", network.arrived);
            let most = Duration::from_millis(1500) + Duration::from_secs(1).mul_f64(MIB as f64 / rate as f64);
            prop_assert!(network.longest <= most, "{:?}", network.longest);
        }
    }

    #[test]
    fn a_drop_in_bandwidth_is_detected() {
        let mut network = Network::new();
        network.pass(Duration::from_secs(5), 100 * MIB);
        let late = network.pass(Duration::from_secs(60), MIB);
        assert!(late <= 64, "only those in flight: {late}");
        assert_eq!(network.pass(Duration::from_secs(30), MIB), 0);
    }

    #[test]
    fn a_timeout_without_an_estimate_assumes_a_slow_network() {
        let (mut flow, mut now) = (Flow::default(), Duration::from_secs(100));
        flow.begin(1 << 20, now);
        now += PATIENCE;
        flow.end(1 << 20, false, now);
        flow.begin(1 << 20, now);
        assert!(!flow.try_begin(1 << 20, now), "one at a time");
        assert!(flow.behind() > PATIENCE);
        now += Duration::from_millis(10);
        flow.end(1 << 20, true, now);
        assert!(flow.within(AT_ONCE) > Some(20 * MIB), "it is not slow");
    }

    /// A stalled peer does not throttle later small transfers.
    #[test]
    fn small_transfers_are_not_throttled_after_a_stall() {
        let (mut flow, mut now) = (Flow::default(), Duration::from_secs(100));
        (0..16).for_each(|_| flow.begin(50_000, now));
        now += Duration::from_millis(1500);
        (0..16).for_each(|_| flow.end(50_000, true, now));
        let begun = (0..100).filter(|_| flow.try_begin(50_000, now));
        assert!(begun.count() >= 11);
    }

    #[test]
    fn a_stall_does_not_extend_timeouts() {
        let mut network = Network::new();
        network.pass(Duration::from_secs(5), 100 * MIB);
        let mut flow = network.flow;
        let queue = network.queue.iter();
        queue.for_each(|_| flow.end(1 << 20, true, network.now));
        (0..8).for_each(|_| flow.begin(1 << 20, network.now));
        assert_eq!(flow.behind(), Duration::ZERO);
        let mut unknown = Flow::default();
        unknown.begin(1 << 20, network.now);
        assert_eq!(unknown.behind(), Duration::ZERO);
    }
}
