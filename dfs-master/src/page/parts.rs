//! Small elements that several sections use.

use dfs_host::report::Health;
use maud::{Markup, html};

/// A section with a heading. Its anchor is the title in lower case.
pub(super) fn section(title: &str, content: Markup) -> Markup {
    html! { section id=(title.to_lowercase()) { h2 { (title) } (content) } }
}

/// A state as a word, in the colour of its health level.
pub(super) fn badge(health: Health, word: &str) -> Markup {
    html! { span class={ "badge " (health.word()) } { (word) } }
}

/// A bar of `total` bytes: first the stored data, then other use, then the free space.
/// The caller also prints the figures, so screen readers skip the bar.
pub(super) fn bar(stored: u64, free: u64, total: u64) -> Markup {
    let taken = total.saturating_sub(free);
    let width = |bytes: u64| format!("{:.1}%", 100.0 * bytes as f64 / total.max(1) as f64);
    html! {
        svg.bar aria-hidden="true" {
            rect.other width=(width(taken)) height="100%" {}
            rect width=(width(stored.min(taken))) height="100%" {}
        }
    }
}

/// A message whose `commands` stand in backticks.
pub(super) fn with_commands(message: &str) -> Markup {
    html! {
        @for (index, part) in message.split('`').enumerate() {
            @if index.is_multiple_of(2) { (part) } @else { code { (part) } }
        }
    }
}

/// A number with up to three significant digits, or as a whole number if it is larger.
pub(super) fn rounded(value: f64) -> String {
    let scale = match value {
        ..1.0 => 1000.0,
        1.0..10.0 => 100.0,
        10.0..100.0 => 10.0,
        _ => 1.0,
    };
    ((value * scale).round() / scale).to_string()
}
