//! Draws values over time as inline SVG, with axes, units and a description for screen readers.
//!
//! All coordinates are percentages, so a plot fits any width while its labels keep their size.

use super::parts::rounded;
use maud::{Markup, html};
use std::time::Duration;

/// The units of a quantity, smallest first, each with its size.
pub(super) struct Units(&'static [(f64, &'static str)]);

/// Units of bytes per second.
pub(super) const THROUGHPUT: Units = Units(&[
    (1.0, "B/s"),
    (1024.0, "KiB/s"),
    (1_048_576.0, "MiB/s"),
    (1_073_741_824.0, "GiB/s"),
]);
/// Units of operations per second.
pub(super) const OPERATIONS: Units = Units(&[(1.0, "per second"), (1e3, "thousand per second")]);
/// Units of seconds.
pub(super) const LATENCY: Units = Units(&[(1e-6, "µs"), (1e-3, "ms"), (1.0, "s")]);

/// Units of bytes.
pub(super) const BYTES: Units = Units(&[
    (1.0, "B"),
    (1024.0, "KiB"),
    (1_048_576.0, "MiB"),
    (1_073_741_824.0, "GiB"),
    (1_099_511_627_776.0, "TiB"),
]);

/// A time axis, whose span grows with the recorded history.
pub(super) struct TimeAxis {
    unit: Duration,
    symbol: &'static str,
    plural: &'static str,
    /// Multiples of [`INTERVALS`] units, shortest first.
    spans: &'static [u32],
}

/// An axis of up to an hour.
pub(super) const MINUTES: TimeAxis = TimeAxis {
    unit: Duration::from_mins(1),
    symbol: "min",
    plural: "minutes",
    spans: &[4, 8, 12, 20, 40, 60],
};
/// An axis of up to a month.
pub(super) const DAYS: TimeAxis = TimeAxis {
    unit: Duration::from_hours(24),
    symbol: "d",
    plural: "days",
    spans: &[4, 8, 16, 32],
};

impl TimeAxis {
    /// The longest span, in units.
    pub(super) const fn span_max(&self) -> u32 {
        self.spans[self.spans.len() - 1]
    }

    fn span(&self, oldest: Duration) -> u32 {
        let mut spans = self.spans.iter().copied();
        spans
            .find(|span| oldest < self.unit * *span)
            .unwrap_or(self.span_max())
    }
}

/// The number of intervals on each axis.
const INTERVALS: u32 = 4;

impl Units {
    fn fitting(&self, value: f64) -> (f64, &'static str) {
        let largest = self.0.iter().rfind(|(size, _)| *size <= value);
        *largest.unwrap_or(&self.0[0])
    }

    /// Formats a value with its unit.
    pub(super) fn show(&self, value: f64) -> String {
        let (size, unit) = self.fitting(value);
        format!("{} {unit}", rounded(value / size))
    }
}

/// One line of a plot.
pub(super) struct Series {
    pub(super) name: &'static str,
    /// Age and value, oldest first. A missing value interrupts the line.
    pub(super) points: Vec<(Duration, Option<f64>)>,
}

impl Series {
    /// Returns the SVG path for a plot that covers `span` and reaches up to `top`.
    fn path(&self, span: Duration, top: f64) -> String {
        let (mut path, mut drawing) = (String::new(), false);
        for (age, value) in &self.points {
            if let Some(value) = value {
                let x = (100.0 - 100.0 * age.as_secs_f64() / span.as_secs_f64()).max(0.0);
                let y = 100.0 - 100.0 * value / top;
                // The short stroke makes a lone point visible.
                let (command, dot) = if drawing { ('L', "") } else { ('M', "h.3") };
                path += &format!("{command}{x:.1} {y:.1}{dot}");
            }
            drawing = value.is_some();
        }
        path
    }
}

/// Returns the smallest round interval of the value axis that covers `peak`.
fn interval(peak: f64) -> f64 {
    let least = peak.max(1.0) / f64::from(INTERVALS);
    let power = 10f64.powf(least.log10().floor());
    let round = [1.0, 1.5, 2.0, 2.5, 5.0].map(|factor| factor * power);
    round
        .into_iter()
        .find(|step| *step >= least)
        .unwrap_or(10.0 * power)
}

/// A figure of one or two series. Its legend has their latest values.
pub(super) fn plot(title: &str, (units, time): (&Units, &TimeAxis), series: &[Series]) -> Markup {
    let points = || series.iter().flat_map(|one| &one.points);
    let peak = points().filter_map(|(_, value)| *value).fold(0.0, f64::max);
    let span = time.span(points().map(|(age, _)| *age).max().unwrap_or_default());
    let (size, unit) = units.fitting(peak);
    let interval = interval(peak / size);
    let top = interval * size * f64::from(INTERVALS);
    let description = format!(
        "{title} of the last {span} {}: at most {}",
        time.plural,
        units.show(peak)
    );
    html! {
        figure.card {
            figcaption { strong { (title) } " " span.note { (unit) } }
            svg.plot role="img" aria-label=(description) {
                @for tick in 0..=INTERVALS {
                    @let at = format!("{}%", 100 - 100 * tick / INTERVALS);
                    @let value = rounded(interval * f64::from(tick));
                    line x2="100%" y1=(at) y2=(at) {}
                    text x="-8" y=(at) dy="4" text-anchor="end" { (value) }
                    text x=(at) y="100%" dy="20" text-anchor="middle" {
                        @if tick == 0 { "now" } @else { "−" (span * tick / INTERVALS) " " (time.symbol) }
                    }
                }
                svg viewBox="0 0 100 100" preserveAspectRatio="none" {
                    @for one in series { path d=(one.path(time.unit * span, top)) {} }
                }
            }
            ul.legend {
                @for one in series {
                    @let latest = one.points.last().and_then(|(_, value)| *value);
                    @let latest = latest.map_or("–".into(), |value| units.show(value));
                    li { (one.name) " " strong { (latest) } }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_value_axis_has_round_intervals_and_covers_the_peak() {
        assert_eq!(
            [0.0, 4.0, 37.0, 81.0, 1023.0].map(interval),
            [0.25, 1.0, 10.0, 25.0, 500.0]
        );
    }

    #[test]
    fn an_hour_is_drawn_to_scale_with_gaps() {
        let points = [
            (60, Some(0.0)),
            (45, Some(0.035)),
            (30, None),
            (0, Some(0.01)),
        ];
        let series = Series {
            name: "mean",
            points: points
                .map(|(age, value)| (Duration::from_mins(age), value))
                .into(),
        };
        let figure = plot("Latency", (&LATENCY, &MINUTES), &[series]).into_string();
        for part in [
            "M0.0 100.0h.3L25.0 12.5M100.0 75.0h.3",
            "Latency of the last 60 minutes: at most 35 ms",
            ">40<",
            ">−45 min<",
            ">10 ms<",
        ] {
            assert!(figure.contains(part), "{part} in {figure}");
        }
    }
}
