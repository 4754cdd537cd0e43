//! Times a minion's ejection from writes.
//!
//! An ejection has a minimum duration, which grows on repetition. It ends when the minion's ping
//! latency is back to normal.

use super::latency::Latencies;
use std::time::Duration;

/// The first and the maximum duration of an ejection.
const EJECTED_FOR: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(160));

/// Time without an ejection after which the duration resets.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// The ejection state of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
pub(super) struct Ejection {
    ejected: bool,
    until: Duration,
    penalty: Duration,
}

impl Ejection {
    /// Ejects the minion. Returns `false` if it already was ejected.
    pub(super) fn begin(&mut self, now: Duration) -> bool {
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
    pub(super) fn is_ejected(&self) -> bool {
        self.ejected
    }

    /// Readmits the minion if its ejection has expired and its latency is normal. Returns whether
    /// it did.
    pub(super) fn end(&mut self, now: Duration, latencies: &Latencies, usual: Duration) -> bool {
        let over = self.ejected && self.until <= now && latencies.pings_are_normal(now, usual);
        if over {
            self.cancel(now);
        }
        over
    }

    /// Readmits the minion at once.
    pub(super) fn cancel(&mut self, now: Duration) {
        if std::mem::take(&mut self.ejected) {
            self.until = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link::health::latency::Signal;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);
    const START: Duration = Duration::from_secs(100);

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
            let mut latencies = Latencies::default();
            latencies.record(START, Signal::Ping, MS);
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
                        latencies.record(now, Signal::Ping, took * MS);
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
                        prop_assert_eq!(ejection.end(now, &latencies, Duration::ZERO), served && well);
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
