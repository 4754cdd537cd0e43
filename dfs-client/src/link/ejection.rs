//! Outlier ejection: excludes a slow or unresponsive minion from writes.
//!
//! A ping measures network and CPU latency. A distant minion is always slow without being faulty,
//! so each is compared with its peers and with its own best. An ejection has a minimum duration,
//! which grows on repetition. It ends when the minion's latency is back to normal.

use super::{order::upper_median, quantiles::Quantiles};
use std::time::Duration;

/// An outlier's latency is this multiple of both its peers' latency and its own best.
const OUTLIER_FACTOR: u32 = 4;

/// An outlier's minimum excess latency. Below it, a stream with 8 MiB in flight still reaches 160
/// MB/s, and more is not worth losing a replica.
const OUTLIER_MARGIN: Duration = Duration::from_millis(50);

/// Latency below which a minion counts as recovered. Overloaded machines still meet it.
const SOUND_BELOW: Duration = Duration::from_millis(100);

/// The first and the maximum duration of an ejection.
const EJECTED_FOR: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(160));

/// Time without an ejection after which the duration resets.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// The ejection state of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
pub(crate) struct Ejection {
    pings: Quantiles,
    best: Option<Duration>,
    ejected: bool,
    until: Duration,
    penalty: Duration,
}

impl Ejection {
    /// Records a ping's latency, or its timeout.
    pub(crate) fn ping(&mut self, now: Duration, took: Duration) {
        self.pings.note(now, took);
        // The best latency rises by 2 % per ping, so a permanently longer route is accepted within
        // minutes.
        let best = self.best.map_or(took, |best| took.min(best + best / 50));
        self.best = Some(best);
    }

    /// Returns the median of the last few pings.
    pub(crate) fn lately(&self, now: Duration) -> Option<Duration> {
        self.pings.of_last(now, (4, 8), 50)
    }

    /// Whether recent latency is far above both `others` and the minion's own best.
    pub(crate) fn lags(&self, now: Duration, others: impl IntoIterator<Item = Duration>) -> bool {
        let mut others: Vec<Duration> = others.into_iter().collect();
        let (Some(lately), Some(best)) = (self.lately(now), self.best) else {
            return false;
        };
        if others.is_empty() {
            return false;
        }
        let usual = upper_median(&mut others);
        let far = lately >= usual * OUTLIER_FACTOR && lately >= usual + OUTLIER_MARGIN;
        far && lately >= best * OUTLIER_FACTOR
    }

    /// Ejects the minion. Returns `false` if it already was ejected.
    pub(crate) fn begin(&mut self, now: Duration) -> bool {
        if self.ejected {
            return false;
        }
        let (first, most) = EJECTED_FOR;
        self.penalty = match self.penalty > Duration::ZERO && now < self.until + RESET_AFTER {
            true => (self.penalty * 2).min(most),
            false => first,
        };
        self.until = now + self.penalty;
        self.ejected = true;
        true
    }

    /// Whether the minion is excluded from writes.
    pub(crate) fn is_ejected(&self) -> bool {
        self.ejected
    }

    /// Readmits the minion if its ejection has expired and its latency is normal. Returns whether
    /// it did.
    pub(crate) fn end(&mut self, now: Duration) -> bool {
        let best = self.best.unwrap_or_default();
        let sound = |lately| lately < SOUND_BELOW.max(best * 2);
        let over = self.ejected && self.until <= now && self.lately(now).is_some_and(sound);
        if over {
            self.ejected = false;
            self.until = now;
        }
        over
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);
    const START: Duration = Duration::from_secs(100);

    fn pinged(took_ms: impl IntoIterator<Item = u32>) -> Ejection {
        let mut ejection = Ejection::default();
        for took in took_ms {
            ejection.ping(START, took * MS);
        }
        ejection
    }

    #[test]
    fn a_lagging_minion_is_an_outlier_and_a_distant_one_is_not() {
        let others = [MS, 2 * MS];
        assert!(pinged([1, 400, 300, 800, 1, 500]).lags(START, others));
        assert!(!pinged([1, 400, 1, 1, 500, 1]).lags(START, others));
        assert!(
            !pinged([30, 31, 32, 33, 32]).lags(START, others),
            "far away"
        );
        assert!(
            !pinged([1, 15, 15, 15, 15]).lags(START, others),
            "below the margin"
        );
        assert!(
            !pinged([1, 400, 400]).lags(START, others),
            "too few samples"
        );
        assert!(!pinged([1, 400, 300, 800, 1, 500]).lags(START, []), "alone");
        assert!(!pinged([1, 400, 300, 800, 1, 500]).lags(START, [MS, 100 * MS]));
    }

    #[test]
    fn a_permanently_higher_latency_is_accepted_within_minutes() {
        let mut ejection = pinged([1, 1, 1, 1]);
        let mut pings = 0;
        loop {
            ejection.ping(START, 80 * MS);
            pings += 1;
            if pings > 8 && !ejection.lags(START, [MS, MS]) {
                break;
            }
        }
        assert!((60..200).contains(&pings), "{pings} pings");
    }

    /// An event in the history that the model checks.
    #[derive(Debug, Clone, Copy)]
    enum Step {
        Ping(u32),
        Begin,
        End,
    }

    fn step() -> impl Strategy<Value = (u64, Step)> {
        let step = prop_oneof![
            4 => prop_oneof![Just(1u32), Just(500)].prop_map(Step::Ping),
            1 => Just(Step::Begin),
            2 => Just(Step::End),
        ];
        (0u64..8000, step)
    }

    proptest! {
        #[test]
        fn readmission_needs_an_expired_ejection_and_normal_latency(
            steps in prop::collection::vec(step(), 0..200),
        ) {
            let mut ejection = Ejection::default();
            ejection.ping(START, MS);
            let mut pings = vec![(START, MS)];
            // The times of each ejection and readmission.
            let mut spells: Vec<(Duration, Option<Duration>)> = Vec::new();
            let mut terms: Vec<Duration> = Vec::new();
            let mut now = START;
            for (pause, step) in steps {
                now += Duration::from_millis(pause);
                let inside = spells.last().is_some_and(|(_, end)| end.is_none());
                match step {
                    Step::Ping(took) => {
                        ejection.ping(now, took * MS);
                        pings.push((now, took * MS));
                    }
                    Step::Begin => {
                        prop_assert_eq!(ejection.begin(now), !inside);
                        if !inside {
                            let soon = spells.last().is_some_and(|(_, end)| {
                                now < end.unwrap() + Duration::from_secs(60)
                            });
                            let term = match (soon, terms.last()) {
                                (true, Some(last)) => (*last * 2).min(160_000 * MS),
                                _ => 5_000 * MS,
                            };
                            terms.push(term);
                            spells.push((now, None));
                        }
                    }
                    Step::End => {
                        let served = inside
                            && now >= spells.last().unwrap().0 + *terms.last().unwrap();
                        let kept = &pings[pings.len().saturating_sub(128)..];
                        let young: Vec<_> = kept
                            .iter()
                            .rev()
                            .take(8)
                            .filter(|(at, _)| *at + 30_000 * MS >= now)
                            .collect();
                        let quick = young.iter().filter(|(_, took)| *took == MS).count();
                        let well = young.len() >= 4 && quick * 2 >= young.len();
                        prop_assert_eq!(ejection.end(now), served && well);
                        if served && well {
                            spells.last_mut().unwrap().1 = Some(now);
                        }
                    }
                }
                let inside = spells.last().is_some_and(|(_, end)| end.is_none());
                prop_assert_eq!(ejection.is_ejected(), inside);
            }
        }
    }
}
