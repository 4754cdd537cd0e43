//! Measures how long a disk takes for its work, and judges it against its neighbours.
//!
//! The measure is the busy time for one *unit*: a request, or a MiB. Waiting in a queue does not count,
//! so a disk is not slow merely because it has much to do.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// A measurement ends after this much busy time, or these units. Only the first kind shows a slow disk.
const WINDOW: Duration = Duration::from_secs(5);
pub(super) const WINDOW_UNITS: u32 = 32;
/// A disk crawls if it takes this multiple of the median of its neighbours.
const CRAWL_FACTOR: u32 = 10;

/// The units of one request for so many bytes.
pub(super) fn units(bytes: u32) -> u32 {
    1 + (bytes >> 20)
}

/// The result of a measurement.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Reading {
    pub(super) unit_time: Duration,
    /// Whether the disk was too slow to finish a window's units.
    pub(super) is_slow: bool,
}

impl Reading {
    /// Whether the disk crawls beside neighbours with these readings.
    pub(super) fn crawls_beside(self, mut others: Vec<Duration>) -> bool {
        others.sort_unstable();
        let median = others.get(others.len().saturating_sub(1) / 2);
        self.is_slow && median.is_some_and(|median| self.unit_time > *median * CRAWL_FACTOR)
    }
}

#[derive(Default)]
struct Gauge {
    running: u32,
    /// The end of the time that `busy` covers.
    counted: Option<Instant>,
    busy: Duration,
    units: u32,
    last: Option<Reading>,
}

impl Gauge {
    fn count(&mut self, now: Instant, units: u32) {
        let since = self.counted.replace(now).filter(|_| self.running > 0);
        self.busy += since.map_or(Duration::ZERO, |since| now - since);
        self.units += units;
        if self.busy >= WINDOW || self.units >= WINDOW_UNITS {
            self.last = Some(self.so_far());
            (self.busy, self.units) = (Duration::ZERO, 0);
        }
    }

    fn so_far(&self) -> Reading {
        Reading {
            unit_time: self.busy / self.units.max(1),
            is_slow: self.busy >= WINDOW,
        }
    }
}

/// The speed of one disk.
#[derive(Default)]
pub(super) struct Speed(Mutex<Gauge>);

impl Speed {
    /// Runs a blocking request. A write into the page cache has no units.
    pub(super) fn timed<T>(&self, units: u32, request: impl FnOnce() -> T) -> T {
        self.begin(Instant::now());
        let done = request();
        self.end(Instant::now(), units);
        done
    }

    pub(super) fn begin(&self, now: Instant) {
        let mut gauge = self.0.lock();
        gauge.count(now, 0);
        gauge.running += 1;
    }

    fn end(&self, now: Instant, units: u32) {
        let mut gauge = self.0.lock();
        gauge.count(now, units);
        gauge.running -= 1;
    }

    /// The last measurement, or the first one so far.
    pub(super) fn reading(&self, now: Instant) -> Option<Reading> {
        let mut gauge = self.0.lock();
        gauge.count(now, 0);
        gauge.last.or((gauge.units > 0).then(|| gauge.so_far()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Runs rounds of `depth` requests that the disk serves one after the other, with idle time between.
    fn serve(
        speed: &Speed,
        now: &mut Instant,
        (rounds, depth): (u32, u32),
        each: Duration,
    ) -> Reading {
        for _ in 0..rounds {
            (0..depth).for_each(|_| speed.begin(*now));
            for _ in 0..depth {
                *now += each;
                speed.end(*now, 1);
            }
            *now += WINDOW;
        }
        speed.reading(*now).unwrap()
    }

    #[test]
    fn only_a_disk_that_stays_far_slower_than_its_neighbours_crawls() {
        let (speed, now) = (Speed::default(), &mut Instant::now());
        let beside = |reading: Reading, ms: &[u32]| {
            reading.crawls_beside(ms.iter().map(|ms| MS * *ms).collect())
        };
        assert!(
            !beside(serve(&speed, now, (2, 800), MS * 10), &[1]),
            "a long queue"
        );
        assert!(
            !beside(serve(&speed, now, (1, 1), MS * 3000), &[1]),
            "one stall"
        );
        let dying = serve(&speed, now, (60, 1), MS * 200);
        assert!(beside(dying, &[8, 10, 900]));
        assert!(!beside(dying, &[150, 200]) && !beside(dying, &[]));
        assert!(
            !beside(serve(&speed, now, (64, 1), MS * 10), &[1]),
            "recovered"
        );
        speed.begin(*now);
        assert!(
            beside(speed.reading(*now + WINDOW).unwrap(), &[10]),
            "a hang"
        );
    }
}
