//! Sizes the automatic syncs of a disk by its measured speed.
//!
//! Every other sync on the disk, such as that of a master's log, queues behind the unsynced bytes of
//! streams. A stream is therefore synced in short *bursts*, and its writer waits once it is two bursts
//! ahead. Concurrent streams each measure their share of the speed, so the bound holds for the disk.

use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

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
