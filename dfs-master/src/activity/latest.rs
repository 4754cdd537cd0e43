//! The latest report of each sender, until it expires.

use dfs_proto::activity::{ActivityReport, Load};
use std::{collections::BTreeMap, time::Duration};

/// The maximum number of mounts, and of minions, with a stored report.
pub(super) const SENDERS_MAX: usize = 4096;

/// A report is valid for twice its span, within these bounds.
const VALID_MIN: Duration = Duration::from_secs(10);
const VALID_MAX: Duration = Duration::from_secs(60);

/// Reports with their expiry times, by sender.
pub(super) struct Latest<Sender, Report = ActivityReport> {
    reports: BTreeMap<Sender, (Duration, Report)>,
    swept_at: Duration,
}

impl<Sender, Report> Default for Latest<Sender, Report> {
    fn default() -> Self {
        Latest {
            reports: BTreeMap::new(),
            swept_at: Duration::ZERO,
        }
    }
}

impl<Sender: Ord + Copy, Report> Latest<Sender, Report> {
    /// Replaces a sender's report. A full table ignores new senders.
    pub(crate) fn insert(&mut self, sender: Sender, span: Duration, report: Report, now: Duration) {
        if now >= self.swept_at + VALID_MIN {
            self.reports.retain(|_, (expiry, _)| now < *expiry);
            self.swept_at = now;
        }
        if self.reports.len() < SENDERS_MAX || self.reports.contains_key(&sender) {
            let valid = span.saturating_mul(2).clamp(VALID_MIN, VALID_MAX);
            self.reports.insert(sender, (now + valid, report));
        }
    }

    /// Returns a sender's report, if it is valid.
    pub(crate) fn get(&self, sender: Sender, now: Duration) -> Option<&Report> {
        let (expiry, report) = self.reports.get(&sender)?;
        (now < *expiry).then_some(report)
    }
}

impl<Sender: Ord + Copy> Latest<Sender> {
    /// Returns a sender's load, if its report is valid.
    pub(crate) fn load(&self, sender: Sender, now: Duration) -> Option<Load> {
        self.get(sender, now).map(|report| Load {
            rates: report.work.rates(report.span),
            waiting: report.waiting,
        })
    }
}
