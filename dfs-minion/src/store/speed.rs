//! Measures how long a disk takes for its work, judges it against its neighbours, and sizes its automatic
//! syncs.
//!
//! The measure is the busy time for one *unit*: a request, or a MiB. Waiting in a queue does not count,
//! so a disk is not slow merely because it has much to do.
//!
//! Every other sync on the disk, such as that of a master's log, queues behind the unsynced bytes of
//! streams. A stream is therefore synced in short *bursts*, and its writer waits once it is two bursts
//! ahead. Concurrent streams each measure their share of the speed, so the bound holds for the disk.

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

/// The intended duration of a burst: many seeks, and a fraction of a writer's timeout.
const BURST_TIME: Duration = Duration::from_millis(200);

/// The burst of a disk that writes 80 MiB/s or more.
pub(super) const BURST_BYTES_MAX: u32 = if cfg!(test) { 24 << 10 } else { 16 << 20 };
const BURST_BYTES_MIN: u32 = BURST_BYTES_MAX / 32;

/// The largest burst without a valid measurement.
const FIRST_BYTES_MAX: u32 = BURST_BYTES_MAX / 8;

/// The validity of a measurement. A disk may turn slow at any time, as when its cache is full.
const VALID_FOR: Duration = Duration::from_secs(1);

/// The unsynced payload bytes of a block that trigger a sync, and the time of their measurement.
pub(super) struct Burst(Mutex<(u32, Instant)>);

impl Burst {
    pub(super) fn new() -> Burst {
        Burst(Mutex::new((FIRST_BYTES_MAX, Instant::now())))
    }

    pub(super) fn bytes(&self) -> u32 {
        match *self.0.lock() {
            (bytes, measured) if measured.elapsed() < VALID_FOR => bytes,
            (bytes, _) => bytes.min(FIRST_BYTES_MAX),
        }
    }

    /// Records a sync. A small one measures latency instead of speed, and is ignored.
    pub(super) fn record(&self, bytes: u32, took: Duration) {
        if bytes >= self.bytes() / 2 {
            let fitting = u128::from(bytes) * BURST_TIME.as_micros() / took.as_micros().max(1);
            let fitting = u32::try_from(fitting).unwrap_or(u32::MAX);
            let bounded = fitting.clamp(BURST_BYTES_MIN, BURST_BYTES_MAX);
            *self.0.lock() = (bounded, Instant::now());
        }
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

    #[test]
    fn bursts_follow_the_speed_of_large_syncs() {
        let burst = Burst::new();
        burst.record(BURST_BYTES_MAX, BURST_TIME * 4);
        assert_eq!(burst.bytes(), BURST_BYTES_MAX / 4);
        burst.record(burst.bytes(), Duration::ZERO);
        assert_eq!(burst.bytes(), BURST_BYTES_MAX);
        burst.record(100, BURST_TIME);
        assert_eq!(burst.bytes(), BURST_BYTES_MAX);
        burst.0.lock().1 -= VALID_FOR;
        assert_eq!(burst.bytes(), FIRST_BYTES_MAX);
    }
}
