//! Amounts of work, and their rates over time.

use serde::{Deserialize, Serialize};
use std::{ops::AddAssign, time::Duration};

/// Bytes that weigh as much as one operation in a ranking.
const OPERATION_BYTES: u64 = 64 << 10;

/// Finished operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Work {
    /// The number of operations.
    pub operations: u64,
    /// The sum of their latencies, in microseconds.
    pub micros: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Bytes written.
    pub written_bytes: u64,
}

/// Work per second.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Rates {
    /// Finished operations.
    pub operations_per_s: f64,
    /// Bytes read.
    pub read_bytes_per_s: u64,
    /// Bytes written.
    pub written_bytes_per_s: u64,
    /// The mean latency; `None` without operations.
    pub latency: Option<Duration>,
}

impl Work {
    /// Subtracts a part of this work.
    pub fn without(self, part: Work) -> Work {
        self.combine(part, u64::saturating_sub)
    }

    /// Converts work that was done in `from` into the work of `to` at the same pace.
    pub fn scaled(self, from: Duration, to: Duration) -> Work {
        self.combine(self, |amount, _| {
            let scaled = u128::from(amount).saturating_mul(to.as_nanos()) / from.as_nanos().max(1);
            u64::try_from(scaled).unwrap_or(u64::MAX)
        })
    }

    /// The rates of work that was done in `span`, which must not be zero.
    pub fn rates(self, span: Duration) -> Rates {
        let second = self.scaled(span, Duration::from_secs(1));
        let mean = self.micros.checked_div(self.operations);
        Rates {
            operations_per_s: self.operations as f64 / span.as_secs_f64(),
            read_bytes_per_s: second.read_bytes,
            written_bytes_per_s: second.written_bytes,
            latency: mean.map(Duration::from_micros),
        }
    }

    /// Combines operations and bytes into one number, by which the busiest come first.
    pub fn weight(self) -> u64 {
        let bytes = self.read_bytes.saturating_add(self.written_bytes);
        self.operations.saturating_add(bytes / OPERATION_BYTES)
    }

    fn combine(self, other: Work, with: impl Fn(u64, u64) -> u64) -> Work {
        Work {
            operations: with(self.operations, other.operations),
            micros: with(self.micros, other.micros),
            read_bytes: with(self.read_bytes, other.read_bytes),
            written_bytes: with(self.written_bytes, other.written_bytes),
        }
    }
}

impl AddAssign for Work {
    fn add_assign(&mut self, other: Work) {
        *self = self.combine(other, u64::saturating_add);
    }
}

impl Rates {
    /// Like [`Work::weight`], for one second.
    pub fn weight(self) -> f64 {
        let bytes = self.read_bytes_per_s as f64 + self.written_bytes_per_s as f64;
        self.operations_per_s + bytes / OPERATION_BYTES as f64
    }
}
