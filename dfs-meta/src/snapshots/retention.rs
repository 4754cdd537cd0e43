//! Chooses the snapshots to retain, normally and when the master's disk is full. Pure.
//!
//! Only the snapshots' own times count. A pause or a wrong clock therefore never expires them all.

use crate::tables::rows::Snapshot;
use dfs_proto::{service::Retention, time::Timestamp};

/// Below this percentage of room for the master's tables, snapshots expire early.
pub const LOW_PERCENT: u64 = 10;
/// Below this percentage the master takes no automatic snapshots. Otherwise a program that fills the
/// disk would also push out the history.
pub const PAUSE_PERCENT: u64 = 5;

/// The snapshots that survive any lack of space.
const FLOOR: Retention = Retention::of(2, 2, 4);

/// The most further hours and days for jumps of the clock.
const SPARE_MAX: usize = 32;

/// The times of the listed snapshots, newest first.
fn times(snapshots: &[Snapshot]) -> impl Iterator<Item = Timestamp> {
    let listed = snapshots.iter().rev().filter(|one| !one.is_base);
    listed.map(|one| one.time)
}

/// Adds the hours and days that jumps of the clock occupy, so that these displace no others.
///
/// A step back shows a wrong period, which has also split a right one. A step forward looks like a
/// pause, and is doubted while it lies among the minute snapshots.
pub fn widened(snapshots: &[Snapshot], retention: Retention) -> Retention {
    let steps = || times(snapshots).zip(times(snapshots).skip(1));
    let back = steps().filter(|(new, old)| new < old).count();
    let mut recent = steps().take(usize::from(retention.minutes).saturating_sub(1));
    let is_doubted = recent.any(|(new, old)| new.is_far_after(old));
    let spare = (2 * back + usize::from(is_doubted)).min(SPARE_MAX);
    let widen = |count: u16| match count {
        0 => 0,
        _ => count.saturating_add(u16::try_from(spare).expect("it is small")),
    };
    Retention {
        hours: widen(retention.hours),
        days: widen(retention.days),
        ..retention
    }
}

/// The age of a snapshot in seconds, as far as its predecessors and all minute snapshots confirm it.
pub fn proven_age(snapshots: &[Snapshot], retention: Retention, of: &Snapshot) -> i64 {
    let earlier = snapshots.iter().filter(|one| one.number < of.number);
    let taken = earlier.fold(of.time, |time, one| time.max(one.time));
    let now = times(snapshots).take(retention.minutes.max(1).into()).min();
    now.map_or(0, |now| now.seconds.saturating_sub(taken.seconds))
}

/// Returns the snapshots that `retention` keeps, oldest first.
pub fn retained(snapshots: &[Snapshot], retention: Retention) -> Vec<Snapshot> {
    let mut tiers = [
        (retention.minutes, None, None),
        (retention.hours, Some(3600), None),
        (retention.days, Some(86_400), None),
    ];
    let mut is_kept = |snapshot: &&Snapshot| {
        let mut is_kept = false;
        for (left, seconds, last) in &mut tiers {
            let period = seconds.map(|seconds| snapshot.time.seconds.div_euclid(seconds));
            if *left > 0 && (period.is_none() || period != *last) {
                (*left, *last, is_kept) = (*left - 1, period, true);
            }
        }
        is_kept
    };
    let mut kept: Vec<Snapshot> = snapshots
        .iter()
        .rev()
        .filter(|snapshot| !snapshot.is_base)
        .filter(&mut is_kept)
        .copied()
        .collect();
    kept.reverse();
    kept
}

/// The next step on a full disk: all minute snapshots, then all hourly ones, then one day.
pub fn squeezed(snapshots: &[Snapshot], retention: Retention) -> Option<Retention> {
    let minutes = retention.minutes.min(FLOOR.minutes);
    let hours = retention.hours.min(FLOOR.hours);
    let days = (retention.days.min(FLOOR.days)..=retention.days).rev();
    let mut steps = std::iter::once(Retention {
        minutes,
        ..retention
    })
    .chain(days.map(|days| Retention {
        minutes,
        hours,
        days,
    }));
    steps.find(|step| retained(snapshots, *step).len() < snapshots.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a snapshot at each of these minutes since 1970.
    fn taken(minutes: impl IntoIterator<Item = i64>) -> Vec<Snapshot> {
        let mut snapshots = Vec::new();
        for (number, minute) in (0..).zip(minutes) {
            let time = Timestamp {
                seconds: minute * 60,
                nanos: 0,
            };
            snapshots.push(Snapshot {
                number,
                time,
                is_base: false,
            });
            snapshots = retained(&snapshots, widened(&snapshots, Retention::default()));
        }
        snapshots
    }

    #[test]
    fn a_month_leaves_sixty_minutes_and_the_ends_of_hours_and_days() {
        let last = 30 * 1440 - 1;
        let ages: Vec<i64> = taken(0..=last)
            .iter()
            .rev()
            .map(|one| last - one.time.seconds / 60)
            .collect();
        let (hours, days) = ((1..24).map(|h| h * 60), (1..14).map(|d| d * 1440));
        assert_eq!(ages, (0..60).chain(hours).chain(days).collect::<Vec<_>>());
    }

    #[test]
    fn a_jump_of_the_clock_expires_no_snapshot_early() {
        let start = 15 * 1440 + 605;
        let numbers = |end: i64, days: i64| {
            let shift = |at| at + days * 1440 * i64::from((start..start + 30).contains(&at));
            let minutes = (0..end).filter(|at| at % 50 == 0 || at.abs_diff(start) < 200);
            let all = taken(minutes.map(shift));
            let age = proven_age(&all, Retention::default(), &all[all.len() - 50]);
            assert!(age < 3600, "{age}");
            Vec::from_iter(all.iter().map(|one| one.number))
        };
        for days in [-400, -1, 1, 400] {
            for end in [start + 30, start + 60, start + 200, start + 5 * 1440] {
                let kept = numbers(end, days);
                let is_whole = numbers(end, 0).iter().all(|one| kept.contains(one));
                assert!(is_whole, "{days} days, until {end}");
            }
            assert_eq!(numbers(3 * start, days), numbers(3 * start, 0));
        }
    }

    #[test]
    fn a_clock_that_stays_ahead_costs_at_most_one_hour_and_one_day() {
        let start: i64 = 15 * 1440 + 605;
        for end in [61, 200, 1440, 5 * 1440].map(|minutes: i64| start + minutes) {
            let numbers = |days: i64| {
                let minutes = (0..end).filter(|at| at % 50 == 0 || at.abs_diff(start) < 200);
                let all = taken(minutes.map(|at| at + days * 1440 * i64::from(at >= start)));
                Vec::from_iter(all.iter().map(|one| one.number))
            };
            let (right, ahead) = (numbers(0), numbers(400));
            let lost = right.iter().filter(|one| !ahead.contains(one)).count();
            assert!(lost <= 2, "{lost} until {end}");
        }
    }

    #[test]
    fn a_full_disk_expires_in_steps_and_spares_four_days() {
        let (mut snapshots, mut counts) = (taken(0..30 * 1440), Vec::new());
        while let Some(step) = squeezed(&snapshots, Retention::default()) {
            snapshots = retained(&snapshots, step);
            counts.push(snapshots.len());
        }
        assert_eq!(counts, [38, 16, 15, 14, 13, 12, 11, 10, 9, 8, 7, 6]);
        assert_eq!(snapshots[0].time.seconds / 86_400, 26);
    }
}
