//! Latency quantiles over a sliding window.
//!
//! The window is bounded by count and by age. Quantiles are exact over it, and absent without
//! recent samples.

use std::{collections::VecDeque, time::Duration};

/// Window size. It leaves seven samples in the 95th percentile's tail, and selection per read takes
/// under a microsecond.
const KEPT_MAX: usize = 128;

/// Maximum age of a sample.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The latest samples, oldest first. Pure: times are arguments.
#[derive(Debug, Clone, Default)]
pub(crate) struct Quantiles {
    last: VecDeque<(Duration, Duration)>,
}

impl Quantiles {
    /// Records a sample. `now` must not decrease.
    pub(crate) fn note(&mut self, now: Duration, value: Duration) {
        if self.last.len() == KEPT_MAX {
            self.last.pop_front();
        }
        self.last.push_back((now, value));
    }

    /// Returns the nearest-rank percentile of the last `count` samples, or `None` with fewer than
    /// `least`.
    pub(crate) fn of_last(
        &self,
        now: Duration,
        (least, count): (usize, usize),
        percent: usize,
    ) -> Option<Duration> {
        let since = now.saturating_sub(AGE_MAX);
        let young = self.last.iter().rev().take_while(|(at, _)| *at >= since);
        let mut values: Vec<Duration> = young.take(count).map(|(_, value)| *value).collect();
        if values.len() < least.max(1) {
            return None;
        }
        let rank = (values.len() * percent).div_ceil(100).max(1) - 1;
        Some(*values.select_nth_unstable(rank).1)
    }

    /// Returns the 95th percentile, given enough samples.
    pub(crate) fn p95(&self, now: Duration) -> Option<Duration> {
        self.of_last(now, (20, KEPT_MAX), 95)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The oracle: computes the percentile from the full history by counting.
    fn counted(
        all: &[(u64, u64)],
        now: u64,
        (least, count): (usize, usize),
        percent: usize,
    ) -> Option<u64> {
        let kept = &all[all.len().saturating_sub(KEPT_MAX.min(count))..];
        let kept: Vec<u64> = kept
            .iter()
            .filter(|(at, _)| *at + 30_000 >= now)
            .map(|(_, value)| *value)
            .collect();
        let enough = |value: &&u64| {
            let below = kept.iter().filter(|other| other <= value).count();
            below * 100 >= kept.len() * percent
        };
        let found = kept.iter().filter(enough).min().copied();
        found.filter(|_| kept.len() >= least)
    }

    proptest! {
        #[test]
        fn quantiles_are_exact_over_the_window(
            steps in prop::collection::vec((0u64..900, 0u64..50), 0..300),
            later in 0u64..40_000,
            least in 1usize..20,
            count in 1usize..200,
            percent in 1usize..101,
        ) {
            let ms = Duration::from_millis;
            let (mut quantiles, mut all, mut now) = (Quantiles::default(), Vec::new(), 0);
            for (pause, value) in steps {
                now += pause;
                quantiles.note(ms(now), ms(value));
                all.push((now, value));
            }
            now += later;
            let expected = counted(&all, now, (least, count), percent).map(ms);
            prop_assert_eq!(quantiles.of_last(ms(now), (least, count), percent), expected);
        }
    }
}
