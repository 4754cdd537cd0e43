//! The health of one minion. Reads and writes both feed it, and both act on its [`State`].
//!
//! Slow reads alone never exclude a minion from writes. Their margin is within the noise of a busy
//! machine, and an exclusion can cost new blocks a replica.
//!
//! An ejection has a minimum duration, which grows on repetition. It ends when the minion's ping
//! latency is back to normal.

mod latency;

use dfs_proto::id::MinionId;
use latency::Latencies;
use std::time::Duration;

pub(crate) use latency::{Comparison, PATIENCE_MAX, Signal, patience, silence};

/// How long a minion that did not answer counts as suspect.
const SUSPECT_FOR: Duration = Duration::from_secs(5);

/// Interval between probe reads to a demoted minion.
const TRIAL_EVERY: Duration = Duration::from_millis(500);

/// The verdict on a minion, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    /// Reads and writes use the minion.
    Healthy,
    /// Reads were slow or got no reply. Reads prefer other replicas and probe this one.
    Slow,
    /// Pings or syncs were slow. As `Slow`, and writes avoid the minion.
    Ejected,
    /// A call failed recently. Reads try the minion last, writes avoid it, and syncs abandon it soon.
    Suspect,
}

impl State {
    /// Whether writers should avoid the minion.
    pub(crate) fn is_doubted(self) -> bool {
        self >= State::Ejected
    }
}

/// The observed health of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
pub(crate) struct Health {
    suspect_until: Duration,
    /// The time of the last reply of any kind.
    heard: Duration,
    /// A read bypassed the minion, which has not replied since.
    silent: bool,
    trial_at: Duration,
    ejection: Ejection,
    /// After a stall, the size of an append that proves the minion's recovery.
    pub(crate) probation: Option<u32>,
    /// The minion that this one has named for a stall, if no append has succeeded since.
    pub(crate) accused: Option<MinionId>,
    /// The time at which an append or sync last failed through this minion.
    pub(crate) blamed_at: Duration,
    pub(crate) latencies: Latencies,
}

impl Health {
    /// Returns the state that applies to all requests.
    pub(crate) fn state(&self, now: Duration) -> State {
        if self.suspect_until > now {
            State::Suspect
        } else if self.is_ejected() {
            State::Ejected
        } else if self.silent {
            State::Slow
        } else {
            State::Healthy
        }
    }

    /// Returns the state for reads of one size. An outlier is slow for that size only, because
    /// probes of other sizes cannot show its recovery.
    pub(crate) fn state_for(&self, now: Duration, read: Signal) -> State {
        match self.state(now) {
            State::Healthy if self.latencies.is_outlier(read) => State::Slow,
            state => state,
        }
    }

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

    /// Records a hedged read lost after `waited`. The unknown latency counts as twice that. The
    /// estimate thus doubles until few reads exceed it.
    pub(crate) fn lost(&mut self, now: Duration, read: Signal, waited: Duration) {
        let guess = (waited * 2).min(PATIENCE_MAX * 2);
        self.latencies.record(now, read, guess);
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

    /// Whether the minion has sent any reply since `since`.
    pub(crate) fn has_answered(&self, since: Duration) -> bool {
        self.heard >= since
    }

    /// Ejects the minion from writes. Returns `false` if it already was ejected.
    pub(crate) fn eject(&mut self, now: Duration) -> bool {
        self.ejection.begin(now)
    }

    /// Whether the minion awaits readmission. It may be suspect at the same time.
    pub(crate) fn is_ejected(&self) -> bool {
        self.ejection.is_ejected()
    }

    /// Ends an expired ejection if pings are normal beside a `usual` one. Returns whether it did.
    pub(crate) fn readmit(&mut self, now: Duration, usual: Duration) -> bool {
        self.ejection.end(now, &self.latencies, usual)
    }

    /// Ends suspicion and ejection early, because writes need this minion in place of another.
    pub(crate) fn pardon(&mut self, now: Duration) {
        self.suspect_until = Duration::ZERO;
        self.ejection.cancel(now);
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

/// The first and the maximum duration of an ejection.
const EJECTED_FOR: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(160));

/// Time without an ejection after which the duration resets.
const RESET_AFTER: Duration = Duration::from_secs(60);

/// The ejection state of one minion. Pure: times are arguments.
#[derive(Debug, Default)]
struct Ejection {
    ejected: bool,
    until: Duration,
    penalty: Duration,
}

impl Ejection {
    /// Ejects the minion. Returns `false` if it already was ejected.
    fn begin(&mut self, now: Duration) -> bool {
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
    fn is_ejected(&self) -> bool {
        self.ejected
    }

    /// Readmits the minion if its ejection has expired and its latency is normal. Returns whether
    /// it did.
    fn end(&mut self, now: Duration, latencies: &Latencies, usual: Duration) -> bool {
        let over = self.ejected && self.until <= now && latencies.pings_are_normal(now, usual);
        if over {
            self.cancel(now);
        }
        over
    }

    /// Readmits the minion at once.
    fn cancel(&mut self, now: Duration) {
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

    #[test]
    fn a_failure_makes_suspect_until_it_answers_or_time_passes() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        health.failed(now);
        assert_eq!(health.state(now), State::Suspect);
        assert_eq!(health.state(now + SUSPECT_FOR), State::Healthy);
        health.answered(now);
        assert_eq!(health.state(now), State::Healthy);
        health.failed(now);
        health.note_back();
        assert_eq!(health.state(now), State::Healthy);
    }

    #[test]
    fn a_bypassed_minion_counts_as_slow_until_any_reply() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        health.answered(now);
        assert!(health.has_answered(now) && !health.has_answered(now + MS));
        health.passed_over();
        assert_eq!(health.state(now), State::Slow);
        health.answered(now + MS);
        assert_eq!(health.state(now + MS), State::Healthy);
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
    fn slow_reads_demote_a_minion_without_excluding_it_from_writes() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        let medians = [(MinionId(1), 600 * MS), (MinionId(2), MS)];
        let comparison = Comparison::of(MinionId(1), &medians);
        health.latencies.judge(Signal::SmallRead, comparison);
        assert_eq!(health.state_for(now, Signal::SmallRead), State::Slow);
        assert_eq!(health.state_for(now, Signal::LargeRead), State::Healthy);
        health.passed_over();
        assert!(!health.state(now).is_doubted());
    }

    #[test]
    fn an_ejection_applies_to_reads_and_outlasts_suspicion() {
        let now = Duration::from_secs(100);
        let mut health = Health::default();
        health.failed(now);
        assert!(health.eject(now));
        assert_eq!(health.state(now), State::Suspect);
        health.answered(now);
        assert_eq!(health.state_for(now, Signal::SmallRead), State::Ejected);
        assert!(health.state(now).is_doubted());
    }

    /// A minion that turns slow loses hedged reads, which doubles its latency estimate. Detection
    /// takes a number of reads that is independent of its history.
    #[test]
    fn a_slow_minion_is_detected_after_few_lost_hedged_reads() {
        let mut health = Health::default();
        let read = Signal::read(4096);
        let mut now = Duration::from_secs(100);
        for _ in 0..1000 {
            now += MS;
            health.latencies.record(now, read, MS);
        }
        let mut lost = 0;
        while health.latencies.median(now, read).expect("known") < 4 * MS {
            now += 6 * MS;
            let waited = patience(health.latencies.p95(now, read), []);
            health.lost(now, read, waited + MS);
            lost += 1;
        }
        assert!(lost <= 9, "{lost} hedged reads");
    }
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
