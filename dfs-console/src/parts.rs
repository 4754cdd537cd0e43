//! Small elements that several views use.

use dfs_host::{
    report::{Health, printable, span},
    settings::show_bytes,
};
use dfs_proto::activity::{Rates, Waiting};
use maud::{Markup, html};
use std::time::Duration;

/// An operation that waits this long is highlighted.
pub(crate) const SLOW: Duration = Duration::from_secs(1);
/// The headings of [`rate_cells`].
pub(crate) const RATES: [&str; 4] = ["#Read", "#Write", "#Operations", "#Response"];

/// A section with a heading.
pub(crate) fn section(id: &str, title: &str, content: Markup) -> Markup {
    html! { section id=(id) { h2 { (title) } (content) } }
}

/// A sentence in place of a table or chart.
pub(crate) fn remark(text: &str) -> Markup {
    html! { p.card.note { (with_commands(text)) } }
}

/// A user's text, with its control characters escaped and its direction isolated.
pub(crate) fn text(bytes: impl AsRef<[u8]>) -> Markup {
    html! { bdi { (printable(bytes.as_ref())) } }
}

/// A state as a word, in the colour of its health level.
pub(crate) fn badge(health: Health, word: &str) -> Markup {
    html! { span class={ "badge " (health.word()) } { (word) } }
}

/// The used part of a capacity. The caller also prints the figures, so screen readers skip the bar.
pub(crate) fn bar(used: u64, total: u64) -> Markup {
    let percent = (100.0 * used as f64 / total.max(1) as f64).min(100.0);
    html! { svg.bar aria-hidden="true" { rect width=(format!("{percent:.1}%")) height="100%" {} } }
}

/// A message whose `commands` stand in backticks.
pub(crate) fn with_commands(message: &str) -> Markup {
    html! {
        @for (index, part) in message.split('`').enumerate() {
            @if index.is_multiple_of(2) { (part) } @else { code { (part) } }
        }
    }
}

/// A command with a button that copies it.
pub(crate) fn command(line: &str) -> Markup {
    html! { span.command { code { (line) } button.copy type="button" { "Copy" } } }
}

/// A table whose first column names the row. A heading that starts with `#` marks a column of numbers,
/// and one with `*` a column that takes a whole line on a narrow screen.
pub(crate) fn table(headings: &[&str], rows: impl IntoIterator<Item = Vec<Markup>>) -> Markup {
    let label = |heading: &str| heading.trim_start_matches(['#', '*']).to_owned();
    html! {
        table.card {
            thead { tr { @for heading in headings { th.number[heading.starts_with('#')] scope="col" { (label(heading)) } } } }
            tbody { @for row in rows { tr {
                @for (index, (cell, heading)) in row.into_iter().zip(headings).enumerate() {
                    @if index == 0 { th scope="row" { (cell) } }
                    @else if heading.starts_with('*') { td.wide { (cell) } }
                    @else { td.number[heading.starts_with('#')] data-label=(label(heading)) { (cell) } }
                }
            } } }
        }
    }
}

/// A table that shows its first rows, and folds the others away.
pub(crate) fn long_table(
    headings: &[&str],
    shown: usize,
    rows: impl IntoIterator<Item = Vec<Markup>>,
) -> Markup {
    let mut first = Vec::from_iter(rows);
    let rest = first.split_off(first.len().min(shown));
    html! {
        (table(headings, first))
        @if !rest.is_empty() { details { summary { (rest.len()) " more" } (table(headings, rest)) } }
    }
}

/// The cells below [`RATES`]. A dash stands for an unknown rate.
pub(crate) fn rate_cells(rates: Option<Rates>) -> Vec<Markup> {
    let cells = rates.map(|rates| {
        [
            Some(format!("{}/s", show_bytes(rates.read_bytes_per_s))),
            Some(format!("{}/s", show_bytes(rates.written_bytes_per_s))),
            Some(format!("{}/s", rounded(rates.operations_per_s))),
            rates
                .latency
                .map(|mean| format!("{} ms", rounded(mean.as_secs_f64() * 1e3))),
        ]
    });
    cells
        .unwrap_or_default()
        .map(|cell| html! { (cell.as_deref().unwrap_or("–")) })
        .into()
}

/// A warning if an operation has waited for long.
pub(crate) fn stalled(waiting: Waiting) -> Markup {
    let longest = span(u64::try_from(waiting.longest.as_millis()).unwrap_or(u64::MAX));
    html! { @if waiting.longest >= SLOW { " " (badge(Health::Weakened, &format!("waiting for {longest}"))) } }
}

/// A number with up to three significant digits, or as a whole number if it is larger.
pub(crate) fn rounded(value: f64) -> String {
    let scale = match value {
        ..1.0 => 1000.0,
        1.0..10.0 => 100.0,
        10.0..100.0 => 10.0,
        _ => 1.0,
    };
    ((value * scale).round() / scale).to_string()
}
