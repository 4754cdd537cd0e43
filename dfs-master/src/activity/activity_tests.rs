//! Tests the rates, expiry and bounds of the record.

use super::{Activity, SENDERS_MAX};
use dfs_proto::{
    activity::{ActivityReport, DIRECTORIES_MAX, Rates, Reporter, Work},
    id::{InodeId, MinionId, SessionId},
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const START: Duration = Duration::from_secs(77);

fn work(operations: u64) -> Work {
    Work {
        operations,
        micros: operations.saturating_mul(250),
        read_bytes: operations.saturating_mul(10),
        written_bytes: operations.saturating_mul(20),
    }
}

fn per_second(operations: u64) -> Rates {
    Rates {
        operations_per_s: operations as f64,
        read_bytes_per_s: operations * 10,
        written_bytes_per_s: operations * 20,
        latency: Some(Duration::from_micros(250)),
    }
}

/// A report of these operations by directory.
fn report(span: Duration, directories: &[(u64, u64)]) -> ActivityReport {
    let mut report = ActivityReport {
        span,
        ..ActivityReport::default()
    };
    for &(inode, operations) in directories {
        report.work += work(operations);
        report.directories.push((InodeId(inode), work(operations)));
    }
    report
}

#[test]
fn the_charts_get_all_work_once() {
    let (activity, mut reporter) = (Activity::new(START), Reporter::new(START));
    let mut now = START;
    for call in 1..=100 {
        now += Duration::from_millis(700);
        if let Some(report) = reporter.due(now, || work(call * 70)) {
            activity.note_mount(SessionId(1), report, now);
        }
    }
    assert_eq!(activity.take_work().0, [(SessionId(1), work(7000))].into());
    assert_eq!(activity.take_work(), Default::default());
}

#[test]
fn work_from_before_a_restart_makes_no_peak() {
    let activity = Activity::new(START);
    let outage = report(100 * SECOND, &[(1, 500)]);
    activity.note_minion(MinionId(1), outage, START + 10 * SECOND);
    assert_eq!(
        activity.take_work().1[&MinionId(1)].rates(10 * SECOND),
        per_second(5)
    );
}

#[test]
fn directories_are_summed_over_mounts_until_the_reports_expire() {
    let (activity, both) = (Activity::new(START), [SessionId(1), SessionId(2)]);
    activity.note_mount(both[0], report(SECOND, &[(7, 5), (8, 4)]), START);
    activity.note_mount(both[1], report(3 * SECOND, &[(8, 6)]), START);
    let busiest = vec![(InodeId(8), per_second(6)), (InodeId(7), per_second(5))];
    assert_eq!(activity.sum(both, START), (per_second(11), busiest));
    assert_eq!(activity.mount(both[1], START).unwrap().rates, per_second(2));
    let later = START + 10 * SECOND;
    assert_eq!(activity.sum(both, later), (Rates::default(), vec![]));
    assert_eq!(activity.mount(both[1], later), None);
}

#[test]
fn extreme_reports_neither_overflow_nor_grow_the_record() {
    let (activity, now) = (Activity::new(START), START + 20 * SECOND);
    let huge: Vec<_> = (0..20).map(|inode| (inode, u64::MAX)).collect();
    activity.note_mount(SessionId(0), report(Duration::ZERO, &huge), now);
    assert_eq!(activity.mount(SessionId(0), now), None);
    let extra = SessionId(SENDERS_MAX as u64);
    let sessions = (0..=extra.0).map(SessionId);
    for (session, span) in sessions.clone().zip([SECOND, Duration::MAX].iter().cycle()) {
        activity.note_mount(session, report(*span, &huge), now);
    }
    assert_eq!(activity.mount(extra, now), None);
    assert_eq!(activity.sum(sessions, now).1.len(), DIRECTORIES_MAX);
    let later = now + 60 * SECOND;
    assert_eq!(activity.take_work().0.len(), SENDERS_MAX);
    assert_eq!(activity.mount(SessionId(1), later), None);
    activity.note_mount(extra, report(SECOND, &[]), later);
    assert!(activity.mount(extra, later).is_some());
}
