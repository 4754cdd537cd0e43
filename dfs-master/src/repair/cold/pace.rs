//! Slows conversions while mounts are busy. A minion knows only its own load, but shares disks and links.

use dfs_proto::activity::ActivityReport;
use std::time::Duration;

/// The operations per second of a busy mount.
const BUSY_RATE: u64 = 100;
/// How long the cluster counts as busy after such a report.
const BUSY_FOR: Duration = Duration::from_secs(5);
/// The bytes per second that each minion converts meanwhile.
const BUSY_BYTES: u32 = 1 << 20;

/// The schedule of conversions that can wait.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    busy_until: Duration,
    /// The next start in a busy cluster.
    next: Duration,
}

impl Pace {
    pub(crate) fn note_mount(&mut self, report: &ActivityReport, now: Duration) {
        if report
            .work
            .scaled(report.span, Duration::from_secs(1))
            .operations
            >= BUSY_RATE
        {
            self.busy_until = now + BUSY_FOR;
        }
    }

    pub(super) fn waits(&self, now: Duration) -> bool {
        now < self.busy_until.min(self.next)
    }

    pub(super) fn note_start(&mut self, bytes: u32, minions: usize, now: Duration) {
        let minions = u32::try_from(minions).unwrap_or(u32::MAX).max(1);
        self.next = now + Duration::from_secs(bytes.into()) / BUSY_BYTES / minions;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_cluster_spaces_its_conversions() {
        let (mut pace, at) = (Pace::default(), Duration::from_secs);
        let report = |operations| {
            let mut report = ActivityReport {
                span: at(2),
                ..Default::default()
            };
            report.work.operations = operations;
            report
        };
        pace.note_start(48 << 20, 6, at(10));
        pace.note_mount(&report(199), at(10));
        assert!(!pace.waits(at(11)));
        pace.note_mount(&report(200), at(11));
        assert!(pace.waits(at(15)) && !pace.waits(at(16)));
        pace.note_mount(&report(200), at(16));
        assert!(pace.waits(at(17)) && !pace.waits(at(18)));
    }
}
