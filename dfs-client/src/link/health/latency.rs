//! A minion's latencies of reads, syncs and pings, the outlier rule for all three, and the delays of hedged
//! reads.
//!
//! An outlier's recent median is four times that of a block's other replicas, and exceeds it by the
//! signal's margin. Load that slows all replicas alike therefore produces no outlier.
//!
//! The window of samples is bounded by count and by age. Quantiles are exact over it, and absent without
//! recent samples.

use dfs_proto::id::MinionId;
use std::{collections::VecDeque, time::Duration};

/// Multiple of its peers' latency at which a minion becomes an outlier.
const OUTLIER_FACTOR: u32 = 4;

/// Multiple below which an outlier has recovered.
const RECOVERED_FACTOR: u32 = 2;

/// Ping latency that always counts as normal. Overloaded machines still meet it.
const PING_NORMAL: Duration = Duration::from_millis(100);

/// An ejection needs an outlier for this time, and in so many verdicts in a row. A busy machine delays
/// single processes for less.
const LASTING: (Duration, u32) = (Duration::from_secs(2), 4);

/// A kind of request whose latencies are comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signal {
    SmallRead,
    MediumRead,
    LargeRead,
    Sync,
    /// Measures network and CPU latency during a slow append or an ejection.
    Ping,
}

const SIGNALS: usize = Signal::Ping as usize + 1;

impl Signal {
    /// Returns the signal for a read of `bytes`.
    pub(crate) fn read(bytes: u32) -> Signal {
        match bytes.div_ceil(1024) {
            0..=64 => Signal::SmallRead,
            65..=256 => Signal::MediumRead,
            _ => Signal::LargeRead,
        }
    }

    /// Returns an outlier's minimum excess latency.
    fn margin(self) -> Duration {
        match self {
            // Half the minimum hedge delay.
            Signal::SmallRead | Signal::MediumRead | Signal::LargeRead => {
                Duration::from_micros(2500)
            }
            // Smaller differences come from disk load.
            Signal::Sync => Duration::from_millis(250),
            // Below this, a stream with 8 MiB in flight still reaches 160 MB/s. More is not worth
            // losing a replica.
            Signal::Ping => Duration::from_millis(50),
        }
    }
}

/// A minion's median latency beside that of its peers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Comparison {
    own: Duration,
    /// The upper median over the peers.
    usual: Duration,
}

impl Comparison {
    /// Compares `minion` with the rest of `medians`. Returns `None` if either side is unmeasured.
    pub(crate) fn of(minion: MinionId, medians: &[(MinionId, Duration)]) -> Option<Comparison> {
        let own = medians.iter().find(|(m, _)| *m == minion)?.1;
        let others = medians.iter().filter(|(m, _)| *m != minion);
        let mut others: Vec<Duration> = others.map(|(_, median)| *median).collect();
        others.sort_unstable();
        let usual = *others.get(others.len() / 2)?;
        Some(Comparison { own, usual })
    }

    fn exceeds(self, factor: u32, margin: Duration) -> bool {
        self.own >= self.usual * factor && self.own >= self.usual + margin
    }
}

/// The recent latencies of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
pub(crate) struct Latencies {
    samples: [Quantiles; SIGNALS],
    outlier: [bool; SIGNALS],
    /// The time of the first of the latest verdicts that found an outlier, and their number.
    streaks: [Option<(Duration, u32)>; SIGNALS],
    best_ping: Option<Duration>,
}

impl Latencies {
    /// Records the latency of a request.
    pub(crate) fn record(&mut self, now: Duration, signal: Signal, took: Duration) {
        self.samples[signal as usize].note(now, took);
        if signal == Signal::Ping {
            // The best latency rises by 2 % per ping, so a permanently longer route is accepted
            // within minutes.
            let best = self.best_ping.map_or(took, |best| best + best / 50);
            self.best_ping = Some(best.min(took));
        }
    }

    /// Returns the median of the last few samples, which reacts once half of them change.
    pub(crate) fn median(&self, now: Duration, signal: Signal) -> Option<Duration> {
        let count = if signal == Signal::Ping { 8 } else { 16 };
        self.samples[signal as usize].of_last(now, (4, count), 50)
    }

    /// Returns the 95th percentile.
    pub(crate) fn p95(&self, now: Duration, signal: Signal) -> Option<Duration> {
        self.samples[signal as usize].p95(now)
    }

    /// Decides whether the minion is an outlier. Stores and returns the verdict.
    pub(crate) fn judge(&mut self, signal: Signal, comparison: Option<Comparison>) -> bool {
        let outlier = comparison.is_some_and(|comparison| {
            let slow = comparison.exceeds(OUTLIER_FACTOR, signal.margin());
            let best = self.best_ping.unwrap_or_default();
            match signal {
                // A distant minion is always slower than its peers without being faulty.
                Signal::Ping => slow && comparison.own >= best * OUTLIER_FACTOR,
                Signal::Sync => slow,
                // Only reads need hysteresis, because an ejection has a minimum duration.
                _ if self.is_outlier(signal) => {
                    comparison.exceeds(RECOVERED_FACTOR, signal.margin() / 2)
                }
                _ => slow,
            }
        });
        self.outlier[signal as usize] = outlier;
        outlier
    }

    /// Returns the last verdict.
    pub(crate) fn is_outlier(&self, signal: Signal) -> bool {
        self.outlier[signal as usize]
    }

    /// Counts the last verdict. Returns whether the minion has been an outlier long enough for an ejection.
    pub(crate) fn stays_outlier(&mut self, signal: Signal, now: Duration) -> bool {
        let (is_outlier, streak) = (self.is_outlier(signal), &mut self.streaks[signal as usize]);
        let (since, count) = streak.unwrap_or((now, 0));
        *streak = is_outlier.then_some((since, count + 1));
        is_outlier && now >= since + LASTING.0 && count + 1 >= LASTING.1
    }

    /// Whether recent pings are fast enough to end an ejection, while another minion takes `usual`.
    pub(super) fn pings_are_normal(&self, now: Duration, usual: Duration) -> bool {
        let limit =
            PING_NORMAL.max(self.best_ping.unwrap_or_default().max(usual) * RECOVERED_FACTOR);
        self.median(now, Signal::Ping).is_some_and(|m| m < limit)
    }
}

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
    fn of_last(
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

/// Minimum hedge delay. Shorter delays are normal on a busy machine.
const PATIENCE_MIN: Duration = Duration::from_millis(5);

/// Maximum hedge delay.
pub(crate) const PATIENCE_MAX: Duration = Duration::from_millis(300);

/// Multiple of the hedge delay after which an unresponsive minion is bypassed.
const SILENT_TIMES: u32 = 4;

/// Returns the hedge delay: the minion's own p95, capped at twice that of the fastest other
/// replica. That replica would have replied by then. Without samples for this minion, uses the
/// slowest other replica.
pub(crate) fn patience(
    own: Option<Duration>,
    others: impl IntoIterator<Item = Duration>,
) -> Duration {
    let others: Vec<Duration> = others.into_iter().collect();
    let expected = match (own, others.iter().min()) {
        (Some(own), Some(fastest)) => Some(own.min(*fastest * 2)),
        _ => own.or_else(|| others.iter().max().copied()),
    };
    expected.map_or(PATIENCE_MAX, |e| e.clamp(PATIENCE_MIN, PATIENCE_MAX))
}

/// Returns how long a minion may be unresponsive before a read is hedged regardless of the budget.
/// Few reads of a healthy minion take this long, even under overload. An unresponsive minion is
/// then ranked last, so each incident costs one extra read.
pub(crate) fn silence(patience: Duration) -> Duration {
    (patience * SILENT_TIMES).min(PATIENCE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const MS: Duration = Duration::from_millis(1);
    const NOW: Duration = Duration::from_secs(100);

    /// Records the samples `own` and judges them against the medians `others`, all in milliseconds.
    fn judged(latencies: &mut Latencies, signal: Signal, own: &[u32], others: &[u32]) -> bool {
        for took in own {
            latencies.record(NOW, signal, *took * MS);
        }
        let others = (1..).zip(others).map(|(m, ms)| (MinionId(m), *ms * MS));
        let own = latencies.median(NOW, signal).map(|own| (MinionId(0), own));
        let medians: Vec<_> = others.chain(own).collect();
        latencies.judge(signal, Comparison::of(MinionId(0), &medians))
    }

    #[test]
    fn sizes_fall_into_three_classes() {
        let class = |kib: u32| Signal::read(kib << 10);
        assert_eq!(class(1), class(64));
        assert_ne!(class(64), class(65));
        assert_eq!(class(65), class(256));
        assert_ne!(class(256), class(257));
        assert_eq!(class(257), class(2048));
    }

    #[test]
    fn a_lagging_minion_is_an_outlier_and_a_distant_one_is_not() {
        let lags = |own: &[u32], others: &[u32]| {
            judged(&mut Latencies::default(), Signal::Ping, own, others)
        };
        assert!(lags(&[1, 400, 300, 800, 1, 500], &[1, 2]));
        assert!(!lags(&[1, 400, 1, 1, 500, 1], &[1, 2]));
        assert!(!lags(&[80, 81, 82, 83, 82], &[1, 2]), "far away");
        assert!(!lags(&[1, 15, 15, 15, 15], &[1, 2]), "below the margin");
        assert!(!lags(&[1, 400, 400], &[1, 2]), "too few samples");
        assert!(!lags(&[1, 400, 300, 800, 1, 500], &[]), "alone");
        assert!(!lags(&[1, 400, 300, 800, 1, 500], &[1, 100]));
    }

    #[test]
    fn a_permanently_higher_latency_is_accepted_within_minutes() {
        let mut latencies = Latencies::default();
        judged(&mut latencies, Signal::Ping, &[1; 4], &[1, 1]);
        let mut pings = 1;
        while judged(&mut latencies, Signal::Ping, &[80], &[1, 1]) || pings <= 8 {
            pings += 1;
        }
        assert!((60..200).contains(&pings), "{pings} pings");
    }

    #[test]
    fn only_an_outlier_of_two_seconds_is_ejected() {
        let mut latencies = Latencies::default();
        let mut is_ejected = |own, tenths: u32| {
            judged(&mut latencies, Signal::Sync, &[own; 16], &[10]);
            latencies.stays_outlier(Signal::Sync, NOW + tenths * 100 * MS)
        };
        assert!((0..20).all(|tenths| !is_ejected(900, tenths)));
        assert!(!is_ejected(10, 20));
        assert!((21..41).all(|tenths| !is_ejected(900, tenths)));
        assert!(is_ejected(900, 41));
    }

    #[test]
    fn equally_slow_minions_are_not_outliers() {
        for signal in [Signal::SmallRead, Signal::Sync, Signal::Ping] {
            let own = [1, 900, 900, 900];
            assert!(!judged(
                &mut Latencies::default(),
                signal,
                &own,
                &[300, 400]
            ));
            assert!(judged(&mut Latencies::default(), signal, &own, &[3, 4]));
        }
    }

    #[test]
    fn syncs_have_a_wide_margin_and_no_hysteresis() {
        let mut latencies = Latencies::default();
        for (own, outlier) in [(259, false), (260, true), (259, false)] {
            assert_eq!(
                judged(&mut latencies, Signal::Sync, &[own; 16], &[10]),
                outlier
            );
        }
    }

    proptest! {
        #[test]
        fn reads_are_slow_from_four_times_the_usual_until_below_twice(
            steps in prop::collection::vec((0u32..40, prop::collection::vec(0u32..10, 0..5)), 1..20),
        ) {
            let (mut latencies, mut slow) = (Latencies::default(), false);
            for (own, mut others) in steps {
                let verdict = judged(&mut latencies, Signal::SmallRead, &[own; 16], &others);
                others.sort_unstable();
                slow = match others.get(others.len() / 2) {
                    Some(usual) if slow => own >= usual * 2 && own >= usual + 2,
                    Some(usual) => own >= usual * 4 && own >= usual + 3,
                    None => false,
                };
                prop_assert_eq!(verdict, slow);
            }
        }
    }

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

    #[test]
    fn the_hedge_delay_follows_the_minions_p95_within_bounds() {
        assert_eq!(patience(None, []), PATIENCE_MAX);
        assert_eq!(patience(None, [9 * MS, 20 * MS]), 20 * MS);
        assert_eq!(patience(Some(7 * MS), [20 * MS]), 7 * MS);
        assert_eq!(patience(Some(270 * MS), [20 * MS, 9 * MS]), 18 * MS);
        assert_eq!(patience(Some(MS), []), PATIENCE_MIN);
        assert_eq!(patience(Some(2000 * MS), []), PATIENCE_MAX);
    }

    #[test]
    fn the_silence_limit_exceeds_the_hedge_delay_and_is_bounded() {
        assert_eq!(silence(PATIENCE_MIN), 20 * MS);
        assert_eq!(silence(50 * MS), 200 * MS);
        assert_eq!(silence(PATIENCE_MAX), PATIENCE_MAX);
    }
}
