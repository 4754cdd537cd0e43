//! Per-minion latency and failure tracking, for replica selection and hedge delays.

use super::{ejection::Ejection, order::is_slow, quantiles::Quantiles};
use std::time::Duration;

/// How long a minion that did not answer counts as suspect.
const SUSPECT_FOR: Duration = Duration::from_secs(5);

/// Minimum hedge delay. Shorter delays are normal on a busy machine.
pub(crate) const PATIENCE_MIN: Duration = Duration::from_millis(5);

/// Maximum hedge delay.
pub(crate) const PATIENCE_MAX: Duration = Duration::from_millis(300);

/// Multiple of the hedge delay after which an unresponsive minion is bypassed.
const SILENT_TIMES: u32 = 4;

/// Interval between probe reads to a demoted minion.
const TRIAL_EVERY: Duration = Duration::from_millis(500);

/// Minimum excess sync latency over a block's other replicas. Smaller differences come from disk
/// load.
const SYNC_SLOW_BY: Duration = Duration::from_millis(250);

/// A class of reads of similar size, whose latencies are comparable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SizeClass(usize);

/// The upper size limit of each class but the last.
const CLASSES: [u32; 2] = [64 << 10, 256 << 10];

impl SizeClass {
    /// Returns the class of a read of `bytes`.
    pub(crate) fn of(bytes: u32) -> SizeClass {
        SizeClass(CLASSES.partition_point(|most| *most < bytes))
    }
}

/// The observed health of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
pub(crate) struct Health {
    suspect_until: Duration,
    /// The time of the last reply of any kind.
    heard: Duration,
    silent: bool,
    reads: [Reads; CLASSES.len() + 1],
    trial_at: Duration,
    syncs: Quantiles,
    /// Whether the minion is excluded from writes.
    pub(crate) ejection: Ejection,
}

#[derive(Debug, Default)]
struct Reads {
    took: Quantiles,
    slow: bool,
}

impl Health {
    /// Records a successful call.
    pub(crate) fn answered(&mut self, now: Duration) {
        self.suspect_until = Duration::ZERO;
        self.heard(now);
    }

    /// Records any reply, including a rejection.
    pub(crate) fn heard(&mut self, now: Duration) {
        self.heard = now;
        self.silent = false;
    }

    /// Records the latency of a read.
    pub(crate) fn read(&mut self, now: Duration, class: SizeClass, took: Duration) {
        self.reads[class.0].took.note(now, took);
    }

    /// Records a hedged read lost after `waited`. The unknown latency counts as twice that. The
    /// estimate thus doubles until few reads exceed it.
    pub(crate) fn lost(&mut self, now: Duration, class: SizeClass, waited: Duration) {
        let guess = (waited * 2).min(PATIENCE_MAX * 2);
        self.reads[class.0].took.note(now, guess);
    }

    /// Records a call without a reply.
    pub(crate) fn failed(&mut self, now: Duration) {
        self.suspect_until = now + SUSPECT_FOR;
    }

    /// Clears suspicion, because the master receives the minion's heartbeats again.
    pub(crate) fn note_back(&mut self) {
        self.suspect_until = Duration::ZERO;
    }

    /// Marks the minion as unresponsive after a read waited in vain for any reply.
    pub(crate) fn passed_over(&mut self) {
        self.silent = true;
    }

    /// Whether the minion was bypassed and has not replied since.
    pub(crate) fn is_silent(&self) -> bool {
        self.silent
    }

    /// Whether the minion has sent any reply since `since`.
    pub(crate) fn has_answered(&self, since: Duration) -> bool {
        self.heard >= since
    }

    /// Whether the minion failed recently and has not succeeded since.
    pub(crate) fn is_suspect(&self, now: Duration) -> bool {
        self.suspect_until > now
    }

    /// Whether writers should avoid the minion.
    pub(crate) fn is_doubted(&self, now: Duration) -> bool {
        self.is_suspect(now) || self.ejection.is_ejected()
    }

    /// Records the latency of a sync.
    pub(crate) fn synced(&mut self, now: Duration, took: Duration) {
        self.syncs.note(now, took);
    }

    /// Returns the recent median sync latency.
    pub(crate) fn syncs_lately(&self, now: Duration) -> Option<Duration> {
        self.syncs.lately(now)
    }

    /// Returns the recent median read latency.
    pub(crate) fn lately(&self, now: Duration, class: SizeClass) -> Option<Duration> {
        self.reads[class.0].took.lately(now)
    }

    /// Returns the 95th percentile of read latency.
    pub(crate) fn p95(&self, now: Duration, class: SizeClass) -> Option<Duration> {
        self.reads[class.0].took.p95(now)
    }

    /// Whether the minion was last rated slow relative to its peers.
    pub(crate) fn was_slow(&self, class: SizeClass) -> bool {
        self.reads[class.0].slow
    }

    /// Sets the slow rating; returns whether it changed.
    pub(crate) fn note_slow(&mut self, class: SizeClass, slow: bool) -> bool {
        std::mem::replace(&mut self.reads[class.0].slow, slow) != slow
    }

    /// Whether a probe read is due. If so, schedules the next.
    pub(crate) fn try_now(&mut self, now: Duration) -> bool {
        let due = self.trial_at <= now;
        if due {
            self.trial_at = now + TRIAL_EVERY;
        }
        due
    }
}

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

/// Whether syncs take one minion much longer than the others that have the same blocks.
pub(crate) fn syncs_slowly(
    own: Option<Duration>,
    others: impl IntoIterator<Item = Duration>,
) -> bool {
    is_slow(own, others, false, SYNC_SLOW_BY)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_failure_makes_suspect_until_it_answers_or_time_passes() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        health.failed(now);
        assert!(health.is_suspect(now));
        assert!(!health.is_suspect(now + SUSPECT_FOR));
        health.answered(now);
        assert!(!health.is_suspect(now));
        health.failed(now);
        health.note_back();
        assert!(!health.is_suspect(now));
    }

    #[test]
    fn a_bypassed_minion_counts_as_silent_until_any_reply() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        health.answered(now);
        assert!(health.has_answered(now) && !health.has_answered(now + MS));
        health.passed_over();
        assert!(health.is_silent());
        health.answered(now + MS);
        assert!(!health.is_silent());
    }

    #[test]
    fn probe_reads_are_periodic() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        assert!(health.try_now(now));
        assert!(!health.try_now(now + TRIAL_EVERY - MS));
        assert!(health.try_now(now + TRIAL_EVERY));
    }

    #[test]
    fn sizes_fall_into_three_classes() {
        let class = |kib: u32| SizeClass::of(kib << 10);
        assert_eq!(class(1), class(64));
        assert_ne!(class(64), class(65));
        assert_eq!(class(65), class(256));
        assert_ne!(class(256), class(257));
        assert_eq!(class(257), class(2048));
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

    /// A minion that turns slow loses hedged reads, which doubles its latency estimate. Detection
    /// takes a number of reads that is independent of its history.
    #[test]
    fn a_slow_minion_is_detected_after_few_lost_hedged_reads() {
        let mut health = Health::default();
        let class = SizeClass::of(4096);
        let mut now = Duration::from_secs(100);
        for _ in 0..1000 {
            now += MS;
            health.read(now, class, MS);
        }
        let mut lost = 0;
        while health.lately(now, class).expect("known") < 4 * MS {
            now += 6 * MS;
            let waited = patience(health.p95(now, class), []);
            health.lost(now, class, waited + MS);
            lost += 1;
        }
        assert!(lost <= 9, "{lost} hedged reads");
    }
}
