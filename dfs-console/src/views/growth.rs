//! The used space over time: its chart, and the day on which the cluster will be full.

use crate::{
    plot::{SPACE, Window, plot},
    scene::Scene,
};
use dfs_host::{report::count, settings::show_bytes};
use dfs_proto::activity::{Period, Point, Series};
use maud::{Markup, html};

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 86_400;
/// A forecast needs samples of this time. Less would turn one large copy into a trend.
const BASIS_MIN_S: u64 = 6 * HOUR_S;

/// The chart of the shortest window that has all samples.
pub(super) fn chart(scene: &Scene<'_>) -> Markup {
    let now = scene.now.seconds;
    let reaches_back = |period, span| {
        scene
            .points(Series::CLUSTER, period)
            .first()
            .is_some_and(|(start, _)| now.saturating_sub(*start) > span)
    };
    let window = match () {
        () if reaches_back(Period::Week, Period::Week.span_s()) => Window {
            span_s: Period::SPACE_DAYS * 86_400,
            ..Window::of(Period::Week, now)
        },
        () if reaches_back(Period::Week, Period::Day.span_s()) => Window::of(Period::Week, now),
        () if reaches_back(Period::Day, Period::Hour.span_s()) => Window::of(Period::Day, now),
        () => Window::of(Period::Hour, now),
    };
    plot(
        html! { "Used space" },
        &SPACE,
        window,
        &scene.points(Series::CLUSTER, window.period),
    )
}

/// One sentence about the future of the free space; `None` for a caller without the charts.
pub(super) fn forecast(scene: &Scene<'_>) -> Option<String> {
    scene.facts.charts.as_ref()?;
    let points = scene.points(Series::CLUSTER, Period::Week);
    Some(extrapolate(
        &points,
        scene.condition.status.space.bytes_free,
        scene.now.seconds,
    ))
}

/// Continues the mean growth of the last week. A step in which the capacity has changed does not count,
/// because a lost or added disk also moves the used space.
fn extrapolate(points: &[(i64, Point)], free: u64, now_unix_s: i64) -> String {
    let recent = points
        .iter()
        .filter(|(start, _)| now_unix_s.saturating_sub(*start) <= Period::Week.span_s());
    let samples = Vec::from_iter(recent.filter_map(|(start, point)| Some((*start, point.space?))));
    let (mut grown, mut basis_s) = (0, 0);
    for ((before, (was_used, was_total)), (after, (used, total))) in
        samples.iter().zip(samples.iter().skip(1))
    {
        if total.abs_diff(*was_total) <= total / 100 {
            grown += i128::from(*used) - i128::from(*was_used);
            basis_s += after.abs_diff(*before);
        }
    }
    let basis = match basis_s {
        _ if free == 0 => return "The disks are full.".to_owned(),
        ..BASIS_MIN_S => return "A forecast needs six hours of samples.".to_owned(),
        _ if basis_s < 2 * DAY_S => count(basis_s / HOUR_S, "hour"),
        _ => count((basis_s + DAY_S / 2) / DAY_S, "day"),
    };
    let Ok(daily @ 1..) = u64::try_from(grown * i128::from(DAY_S) / i128::from(basis_s)) else {
        return format!("It has not grown in the last {basis}.");
    };
    let left = match free / daily {
        0 => "Full within a day".to_owned(),
        days @ ..365 => format!("Full in about {}", count(days, "day")),
        _ => "Enough for more than a year".to_owned(),
    };
    format!(
        "{left}, at the {} a day of the last {basis}.",
        show_bytes(daily)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forecast_follows_the_last_week_and_ignores_a_changed_capacity() {
        let said = |samples: &[(i64, u64, u64)]| {
            let point = |&(hour, used, total): &(i64, u64, u64)| {
                (
                    hour * 3600,
                    Point {
                        space: Some((used << 30, total << 30)),
                        ..Point::default()
                    },
                )
            };
            extrapolate(
                &Vec::from_iter(samples.iter().map(point)),
                30 << 30,
                1000 * 3600,
            )
        };
        assert_eq!(
            said(&[(999, 1, 90), (1000, 50, 90)]),
            "A forecast needs six hours of samples."
        );
        assert_eq!(
            said(&[(0, 1, 90), (976, 60, 90), (1000, 59, 90)]),
            "It has not grown in the last 24 hours."
        );
        assert_eq!(
            said(&[
                (927, 10, 90),
                (951, 12, 90),
                (952, 56, 100),
                (1000, 60, 100)
            ]),
            "Full in about 15 days, at the 2.00 GiB a day of the last 3 days."
        );
    }
}
