//! Counters and latency histograms that a request updates without a lock or a hash.
//!
//! prometheus-client locks its histograms and label families. Here an enum indexes an array, which
//! also fixes the number of series at compile time.

use prometheus_client::metrics::counter::Counter;
use std::{
    marker::PhantomData,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};
use tokio::time::Instant;

/// Upper bounds of the buckets in microseconds, from a local round trip to a failover.
const BOUNDS_MICROS: [u64; 13] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 250_000, 1_000_000, 5_000_000,
    30_000_000,
];

/// The values of a daemon's `operation` label. [`operations!`](crate::operations) implements it.
pub trait Operation: Copy + 'static {
    /// All operations, in the order of their indexes.
    const ALL: &'static [Self];

    /// The position in `ALL`.
    fn index(self) -> usize;

    /// The label value.
    fn name(self) -> &'static str;
}

/// Defines an enum of operations with their label values.
#[macro_export]
macro_rules! operations {
    ($(#[$doc:meta])* $visibility:vis enum $kind:ident { $($variant:ident = $name:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        $visibility enum $kind {
            $(#[doc = $name] $variant,)*
        }

        impl $crate::monitor::Operation for $kind {
            const ALL: &'static [$kind] = &[$($kind::$variant),*];

            fn index(self) -> usize {
                self as usize
            }

            fn name(self) -> &'static str {
                match self {
                    $($kind::$variant => $name,)*
                }
            }
        }
    };
}

/// A distribution of durations.
#[derive(Debug, Default)]
pub struct Histogram {
    /// Not cumulative. The last bucket has no upper bound.
    buckets: [AtomicU64; BOUNDS_MICROS.len() + 1],
    micros: AtomicU64,
}

impl Histogram {
    /// Records one duration.
    pub fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.micros.fetch_add(micros, Relaxed);
    }

    /// The number of recorded durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// The sum of the recorded durations in microseconds.
    pub fn micros(&self) -> u64 {
        self.micros.load(Relaxed)
    }

    /// Each bucket's upper bound in seconds, with its own count.
    pub(super) fn buckets(&self) -> Vec<(f64, u64)> {
        let bounds = BOUNDS_MICROS.iter().map(|micros| *micros as f64 / 1e6);
        let counts = self.buckets.iter().map(|bucket| bucket.load(Relaxed));
        bounds.chain([f64::INFINITY]).zip(counts).collect()
    }
}

/// One counter for each operation.
#[derive(Debug)]
pub struct Counters<O>(Box<[Counter]>, PhantomData<O>);

impl<O: Operation> Default for Counters<O> {
    fn default() -> Self {
        Counters(
            O::ALL.iter().map(|_| Counter::default()).collect(),
            PhantomData,
        )
    }
}

impl<O: Operation> Counters<O> {
    /// The counter of one operation.
    pub fn of(&self, operation: O) -> &Counter {
        &self.0[operation.index()]
    }
}

/// One histogram for each operation.
#[derive(Debug)]
pub struct Latencies<O> {
    histograms: Box<[Histogram]>,
    in_flight: AtomicU64,
    operation: PhantomData<O>,
}

impl<O: Operation> Default for Latencies<O> {
    fn default() -> Self {
        Latencies {
            histograms: O::ALL.iter().map(|_| Histogram::default()).collect(),
            in_flight: AtomicU64::new(0),
            operation: PhantomData,
        }
    }
}

impl<O: Operation> Latencies<O> {
    /// The histogram of one operation.
    pub fn of(&self, operation: O) -> &Histogram {
        &self.histograms[operation.index()]
    }

    /// Times an operation until the timer is dropped, so that a cancelled request counts too.
    pub fn start(&self, operation: O) -> Timer<'_> {
        self.in_flight.fetch_add(1, Relaxed);
        Timer {
            histogram: self.of(operation),
            in_flight: &self.in_flight,
            since: Instant::now(),
        }
    }

    /// The number of running timers.
    pub fn in_flight(&self) -> u64 {
        self.in_flight.load(Relaxed)
    }

    /// The summed durations of all operations in microseconds.
    pub fn micros(&self) -> u64 {
        self.histograms.iter().map(Histogram::micros).sum()
    }
}

/// A running operation. The timer uses the runtime's clock, which is virtual in a simulation.
#[derive(Debug)]
#[must_use = "dropping the timer ends the measurement"]
pub struct Timer<'a> {
    histogram: &'a Histogram,
    in_flight: &'a AtomicU64,
    since: Instant,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        self.histogram.observe(self.since.elapsed());
        self.in_flight.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let histogram = Histogram::default();
        for micros in [0, 100, 101, 30_000_001] {
            histogram.observe(Duration::from_micros(micros));
        }
        let mut filled = histogram.buckets();
        filled.retain(|(_, count)| *count > 0);
        assert_eq!(filled, [(0.0001, 2), (0.00025, 1), (f64::INFINITY, 1)]);
        assert_eq!((histogram.count(), histogram.micros()), (4, 30_000_202));
    }
}
