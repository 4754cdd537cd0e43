//! Formats counts, durations, timestamps and names for display.

use chrono::{DateTime, Datelike};
use dfs_proto::{name::is_unprintable, time::Timestamp};
use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

/// `1 block`, `2 blocks`, `1,234 blocks`.
pub fn count(number: u64, singular: &str) -> String {
    match number {
        1 => format!("1 {singular}"),
        _ => format!("{} {singular}s", thousands(number)),
    }
}

/// A master's name after a `title` such as "Master". The names of `dfs up`, such as `master-2`, need none.
pub fn titled(title: &str, name: &str) -> String {
    match name.starts_with("master") {
        true => name.to_owned(),
        false => format!("{title} {name}"),
    }
}

/// `1234567` as `1,234,567`.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (i, digit) in digits.chars().enumerate() {
        if i > 0 && (digits.len() - i).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a duration with useful precision: `340 ms`, `2.1 s`, `5 min`, `3 h 12 min`, `2 d 4 h`.
pub fn span(ms: u64) -> String {
    let (s, min, h, d) = (ms / 1000, ms / 60_000, ms / 3_600_000, ms / 86_400_000);
    match ms {
        0..1000 => format!("{ms} ms"),
        1000..60_000 => format!("{s}.{} s", ms % 1000 / 100),
        60_000..3_600_000 => format!("{min} min"),
        3_600_000..86_400_000 => format!("{h} h {} min", min % 60),
        _ => format!("{d} d {} h", h % 24),
    }
}

/// Formats a timestamp in UTC: `2026-11-22 18:57:03`.
pub fn moment(at: Timestamp) -> String {
    // The calendar repeats every 400 years. A file's times may lie outside the range of chrono.
    const ERA_SECONDS: i64 = 146_097 * 86_400;
    let time = DateTime::from_timestamp(at.seconds.rem_euclid(ERA_SECONDS), 0).expect("in range");
    let year = i64::from(time.year()) + 400 * at.seconds.div_euclid(ERA_SECONDS);
    format!("{year:04}-{}", time.format("%m-%d %T"))
}

/// The name of a snapshot in `.snapshot`: `2026-11-22T18.57.03Z`. Such names sort by time.
pub fn snapshot_time(at: Timestamp) -> String {
    moment(at).replace(' ', "T").replace(':', ".") + "Z"
}

/// Whether a name has the form of [`snapshot_time`].
pub fn is_snapshot_time(name: &[u8]) -> bool {
    let shape = name
        .iter()
        .map(|byte| if byte.is_ascii_digit() { b'0' } else { *byte });
    shape.eq(*b"0000-00-00T00.00.00Z")
}

/// Escapes a name where needed to print it on one line.
pub fn printable(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.chars().any(is_unprintable) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}

/// Quotes a word where needed, so that a shell reads it back and a terminal only displays it.
pub fn shell_word(word: impl AsRef<OsStr>) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-:+@%,".contains(letter);
    match word.as_ref().to_str() {
        Some(text) if !text.is_empty() && text.chars().all(is_plain) => text.to_owned(),
        Some(text) if !text.contains(is_unprintable) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => format!("$'{}'", word.as_ref().as_bytes().escape_ascii()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_durations_are_formatted() {
        assert_eq!(count(1, "block"), "1 block");
        assert_eq!(count(0, "block"), "0 blocks");
        assert_eq!(count(1_234_567, "block"), "1,234,567 blocks");
        let spans = [340, 2150, 300_000, 11_520_000, 187_200_000].map(span);
        assert_eq!(spans, ["340 ms", "2.1 s", "5 min", "3 h 12 min", "2 d 4 h"]);
    }

    #[test]
    fn a_name_cannot_reverse_the_line_that_shows_it() {
        assert_eq!(printable("a\u{202e}b".as_bytes()), r"a\xe2\x80\xaeb");
        assert_eq!(shell_word("a\u{202e}b"), r"$'a\xe2\x80\xaeb'");
        assert_eq!(printable("שלום ü".as_bytes()), "שלום ü");
    }

    #[test]
    fn timestamps_follow_the_calendar() {
        for (seconds, shown) in [
            (0, "1970-01-01 00:00:00"),
            (-1, "1969-12-31 23:59:59"),
            (951_782_400, "2000-02-29 00:00:00"),
            (1_709_210_096, "2024-02-29 12:34:56"),
            (4_107_542_400, "2100-03-01 00:00:00"),
            (i64::MAX, "292277026596-12-04 15:30:07"),
        ] {
            assert_eq!(moment(Timestamp { seconds, nanos: 0 }), shown);
        }
    }
}
