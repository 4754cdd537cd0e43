//! File timestamps with nanosecond precision. Callers supply the time; this module reads no clock.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Nanoseconds in a second.
pub const NANOS_PER_SECOND: u32 = 1_000_000_000;

/// A time that lies further ahead of the clock binds no later one, because one of the two is wrong.
const LEAD_MAX: Duration = Duration::from_secs(2 * 3600);

/// Seconds since 1970 (negative before) and the nanoseconds that follow them, below 1,000,000,000.
#[derive(
    Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize,
)]
pub struct Timestamp {
    /// Seconds since 1970-01-01T00:00:00Z.
    pub seconds: i64,
    /// Nanoseconds after `seconds`.
    pub nanos: u32,
}

impl Timestamp {
    /// The moment that follows this one by `time`.
    pub fn after(self, time: Duration) -> Timestamp {
        Timestamp::from_nanos(self.as_nanos() + time.as_nanos().cast_signed())
    }

    /// The milliseconds since an earlier moment, or 0.
    pub fn millis_since(self, earlier: Timestamp) -> u64 {
        let millis = (self.as_nanos() - earlier.as_nanos()).max(0) / 1_000_000;
        u64::try_from(millis).unwrap_or(u64::MAX)
    }

    /// Whether this moment lies over two hours after `now`.
    pub fn is_far_after(self, now: Timestamp) -> bool {
        self > now.after(LEAD_MAX)
    }

    /// The ctime that follows this one, for a change at `time` that is applied at `now` (N7).
    /// An equal time belongs to a further part of the same change.
    pub fn changed(self, time: Timestamp, now: Timestamp) -> Timestamp {
        match time >= self || self.is_far_after(now) {
            true => time,
            false => self.after(Duration::from_nanos(1)),
        }
    }

    /// Midnight of 1970-01-01 (UTC).
    pub const EPOCH: Timestamp = Timestamp {
        seconds: 0,
        nanos: 0,
    };

    /// Nanoseconds since the epoch.
    pub fn as_nanos(self) -> i128 {
        i128::from(self.seconds) * i128::from(NANOS_PER_SECOND) + i128::from(self.nanos)
    }

    /// Converts signed nanoseconds since the epoch, saturating at the representable range.
    pub fn from_nanos(nanos: i128) -> Timestamp {
        let second = i128::from(NANOS_PER_SECOND);
        let seconds = nanos
            .div_euclid(second)
            .clamp(i128::from(i64::MIN), i128::from(i64::MAX));
        let nanos = u32::try_from(nanos.rem_euclid(second)).expect("a remainder below 10^9");
        Timestamp {
            seconds: i64::try_from(seconds).expect("clamped above"),
            nanos,
        }
    }
}

/// Selects the snapshot for an instant among `all`, oldest first. A wrong clock may have left their times unsorted.
pub fn as_of<'a, T, K: Ord>(all: &'a [T], at: &K, time: impl Fn(&T) -> K) -> Option<&'a T> {
    match all.iter().all(|one| time(one) < *at) {
        true => all.last(),
        false => all
            .iter()
            .filter(|one| time(one) <= *at)
            .max_by_key(|one| time(one)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_with_a_wrong_time_hides_no_other() {
        let times = [100, 110, 1, 120, 900, 130];
        let select = |at| as_of(&times, &at, |time| *time).copied();
        assert_eq!(times.map(select), times.map(Some));
        assert_eq!(
            [0, 105, 140, 999].map(select),
            [None, Some(100), Some(130), Some(130)]
        );
    }

    #[test]
    fn moments_before_1970_keep_their_fraction() {
        let moment = Timestamp::from_nanos(-1);
        assert_eq!(
            moment,
            Timestamp {
                seconds: -1,
                nanos: 999_999_999
            }
        );
        assert_eq!(moment.as_nanos(), -1);
    }
}
