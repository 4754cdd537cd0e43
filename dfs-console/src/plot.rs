//! Draws the charts as inline SVG, each with a legend and a description for screen readers.
//!
//! The drawing has placeholder colours, which the style sheet replaces with those of the colour scheme.

use crate::parts::rounded;
use dfs_proto::activity::{Period, Point};
use maud::{Markup, PreEscaped, html};
use plotters::prelude::{
    ChartBuilder, Circle, Color, IntoDrawingArea, LineSeries, RGBColor, SVGBackend,
};

/// The size of a drawing. A card has about this width on every screen, so the labels keep their size.
const SIZE: (u32, u32) = (380, 150);
const GRID: RGBColor = RGBColor(0, 0, 1);
const LINES: [RGBColor; 2] = [RGBColor(0, 0, 2), RGBColor(0, 0, 3)];
const DAY_S: i64 = 86_400;

/// The name of a line, and its value at a point.
type Line = (&'static str, fn(Point) -> Option<f64>);

/// The quantity of a chart.
pub(crate) struct Measure {
    /// The units, smallest first, each `factor` times the previous one.
    units: &'static [&'static str],
    factor: f64,
    lines: &'static [Line],
}

pub(crate) const THROUGHPUT: Measure = Measure {
    units: &["B/s", "KiB/s", "MiB/s", "GiB/s"],
    factor: 1024.0,
    lines: &[
        ("read", |point| Some(point.rates()?.read_bytes_per_s as f64)),
        ("write", |point| {
            Some(point.rates()?.written_bytes_per_s as f64)
        }),
    ],
};
pub(crate) const OPERATIONS: Measure = Measure {
    units: &["per second", "thousand per second"],
    factor: 1000.0,
    lines: &[("rate", |point| Some(point.rates()?.operations_per_s))],
};
pub(crate) const RESPONSE: Measure = Measure {
    units: &["µs", "ms", "s"],
    factor: 1000.0,
    lines: &[("mean", |point| {
        Some(point.rates()?.latency?.as_micros() as f64)
    })],
};
pub(crate) const SPACE: Measure = Measure {
    units: &["B", "KiB", "MiB", "GiB", "TiB", "PiB"],
    factor: 1024.0,
    lines: &[
        ("used", |point| Some(point.space?.0 as f64)),
        ("capacity", |point| Some(point.space?.1 as f64)),
    ],
};

impl Measure {
    /// The largest unit that `value` reaches, with its size.
    fn unit(&self, value: f64) -> (f64, &'static str) {
        let sized = (0..)
            .map(|power| self.factor.powi(power))
            .zip(self.units.iter().copied());
        sized
            .take_while(|(size, _)| *size <= value.max(1.0))
            .last()
            .unwrap_or((1.0, self.units[0]))
    }

    fn show(&self, value: f64) -> String {
        let (size, unit) = self.unit(value);
        format!("{} {unit}", rounded(value / size))
    }
}

/// The time that a chart covers.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    pub(crate) period: Period,
    pub(crate) span_s: i64,
    pub(crate) now_unix_s: i64,
}

impl Window {
    pub(crate) fn of(period: Period, now_unix_s: i64) -> Window {
        Window {
            period,
            span_s: period.span_s(),
            now_unix_s,
        }
    }

    /// The seconds, symbol and name of the unit of its axis.
    fn unit(self) -> (i64, &'static str, &'static str) {
        match self.period {
            Period::Hour => (60, "min", "minutes"),
            Period::Day => (3600, "h", "hours"),
            Period::Week => (DAY_S, "d", "days"),
        }
    }

    /// The stretches of a line between its gaps. A step counts at its end, in units before now.
    fn stretches(
        self,
        points: &[(i64, Point)],
        value: fn(Point) -> Option<f64>,
    ) -> Vec<Vec<(f64, f64)>> {
        let (mut all, mut expected) = (Vec::<Vec<_>>::new(), None);
        for (start, point) in points {
            let end = start.saturating_add(self.period.step_s());
            let age = self.now_unix_s.saturating_sub(end).max(0);
            if let Some(value) =
                value(*point).filter(|value| age <= self.span_s && value.is_finite())
            {
                let place = (-age as f64 / self.unit().0 as f64, value);
                match all.last_mut().filter(|_| expected == Some(*start)) {
                    Some(stretch) => stretch.push(place),
                    None => all.push(vec![place]),
                }
                expected = Some(end);
            }
        }
        all
    }
}

/// A card with a chart. Its legend has the latest values.
pub(crate) fn plot(
    title: Markup,
    measure: &Measure,
    window: Window,
    points: &[(i64, Point)],
) -> Markup {
    let lines = Vec::from_iter(
        measure
            .lines
            .iter()
            .map(|(_, value)| window.stretches(points, *value)),
    );
    let peak = lines
        .iter()
        .flatten()
        .flatten()
        .fold(0.0, |peak, (_, value)| value.max(peak));
    let ((size, unit), (unit_s, _, plural)) = (measure.unit(peak), window.unit());
    let description = match lines.iter().all(Vec::is_empty) {
        true => "No samples yet".to_owned(),
        false => format!(
            "The last {} {plural}: at most {}",
            window.span_s / unit_s,
            measure.show(peak)
        ),
    };
    html! {
        figure.card {
            figcaption { strong { (title) } " " span.note { (unit) } }
            div.plot role="img" aria-label=(description) {
                (PreEscaped(drawing(&lines, window, size, peak).unwrap_or_default()))
            }
            ul.legend {
                @for ((name, _), line) in measure.lines.iter().zip(&lines) {
                    @let latest = line.iter().flatten().last().map(|(_, value)| measure.show(*value));
                    li { (name) " " strong { (latest.as_deref().unwrap_or("–")) } }
                }
            }
        }
    }
}

fn drawing(lines: &[Vec<Vec<(f64, f64)>>], window: Window, size: f64, peak: f64) -> Option<String> {
    let ((unit_s, symbol, _), mut svg) = (window.unit(), String::new());
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let (left, top) = (
            -window.span_s as f64 / unit_s as f64,
            (peak / size).max(1.0) * 1.1,
        );
        let mut builder = ChartBuilder::on(&area);
        builder
            .margin_top(10)
            .margin_right(16)
            .x_label_area_size(22)
            .y_label_area_size(40);
        let mut chart = builder.build_cartesian_2d(left..0.0, 0.0..top).ok()?;
        let age = |at: &f64| {
            if *at > -0.001 {
                "now".to_owned()
            } else {
                format!("−{} {symbol}", rounded(-at))
            }
        };
        let value = |value: &f64| rounded(*value);
        let mut mesh = chart.configure_mesh();
        mesh.disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID)
            .axis_style(GRID);
        mesh.x_labels(5)
            .y_labels(5)
            .x_label_formatter(&age)
            .y_label_formatter(&value);
        mesh.label_style(("sans-serif", 14)).draw().ok()?;
        for (line, colour) in lines.iter().zip(LINES) {
            for stretch in line {
                let places = || stretch.iter().map(|(at, value)| (*at, value / size));
                chart
                    .draw_series(LineSeries::new(places(), colour.stroke_width(2)))
                    .ok()?;
                // The dot also makes a lone sample visible.
                chart
                    .draw_series(
                        places()
                            .next_back()
                            .map(|end| Circle::new(end, 2, colour.filled())),
                    )
                    .ok()?;
            }
        }
        area.present().ok()?;
    }
    // An inline drawing needs no namespace, and the page should contain no foreign address.
    Some(svg.replace(" xmlns=\"http://www.w3.org/2000/svg\"", ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_gaps_and_omits_samples_before_its_window() {
        let point = |used: u64| Point {
            space: Some((used << 30, 8 << 30)),
            ..Point::default()
        };
        let points =
            [(0, 7), (6000, 1), (6060, 2), (7200, 3)].map(|(start, used)| (start, point(used)));
        let window = Window::of(Period::Hour, 7230);
        let gib = f64::from(1 << 30);
        let expected = [
            vec![(-19.5, gib), (-18.5, 2.0 * gib)],
            vec![(0.0, 3.0 * gib)],
        ];
        assert_eq!(window.stretches(&points, SPACE.lines[0].1), expected);
        let figure = plot(html! {}, &SPACE, window, &points).into_string();
        for part in [
            "The last 60 minutes: at most 8 GiB",
            "used <strong>3 GiB<",
            "−20 min",
            "<polyline",
        ] {
            assert!(figure.contains(part), "{part} in {figure}");
        }
    }
}
