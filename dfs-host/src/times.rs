//! Reads and prints local times, and selects the snapshot that a time or a name means.

use crate::{
    report::{is_snapshot_time, moment, snapshot_time},
    settings::{mistaken_for_months, parse_duration},
};
use chrono::{
    DateTime, Datelike, FixedOffset, Local, MappedLocalTime, NaiveDate, NaiveTime, TimeDelta,
    TimeZone,
};
use dfs_proto::{
    error::FsError,
    service::SnapshotDirectory,
    time::{NANOS_PER_SECOND, Timestamp, as_of},
};
use std::ops::RangeInclusive;

/// Why a text is no usable time.
#[derive(Debug, thiserror::Error)]
pub enum TimeError {
    /// The text has no known form.
    #[error("{0:?} is not a local time: write 13:20, \"2026-12-24 18:00\", or an age like 2h")]
    NotATime(String),
    /// A local time occurs twice, because the clocks were set back.
    #[error("{0:?} occurs twice, because the clocks were set back: write {1:?} or {2:?}")]
    TwoTimes(String, String, String),
    /// An age may mean months or minutes. The text is the remedy.
    #[error("{0}")]
    Months(String),
    /// No snapshot can have this time yet.
    #[error("{0:?}: this time is in the future; name an earlier one")]
    Future(String),
}

/// Reads the value of `--at`. Returns the end of the second, minute or day that it names, or `None` for a name.
pub fn parse_instant(text: &str, now: Timestamp) -> Result<Option<Timestamp>, TimeError> {
    match parse(text, now) {
        Ok(range) if *range.start() > now => Err(TimeError::Future(text.to_owned())),
        Ok(range) => Ok(Some(*range.end())),
        Err(TimeError::NotATime(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Selects a snapshot by its name, or the last one up to a [`snapshot_time`].
pub fn select<'a>(
    all: &'a [SnapshotDirectory],
    at: &str,
) -> Result<&'a SnapshotDirectory, FsError> {
    let is_named = |one: &&SnapshotDirectory| {
        one.names
            .iter()
            .any(|name| name.as_bytes() == at.as_bytes())
    };
    let found = match is_snapshot_time(at.as_bytes()) {
        true => as_of(all, &at.to_owned(), |one| snapshot_time(one.time)),
        false => all.iter().rfind(is_named),
    };
    let why = || format!("no snapshot matches {at:?}; `dfs snapshot list` shows them");
    found.ok_or_else(|| FsError::NotInSnapshot(why()))
}

/// Formats a time in the local zone, as [`parse`] reads it. A time that occurs twice gets its offset.
pub fn local(time: Timestamp) -> String {
    with_fraction(time, "")
}

/// Like [`local`], with nanoseconds.
pub fn local_exact(time: Timestamp) -> String {
    with_fraction(time, &format!(".{:09}", time.nanos))
}

fn with_fraction(time: Timestamp, fraction: &str) -> String {
    // A file's times may lie at or beyond the limits of chrono.
    let utc = DateTime::from_timestamp(time.seconds, 0);
    let Some(utc) = utc.filter(|utc| (1..=9999).contains(&utc.year())) else {
        return format!("{}{fraction} UTC", moment(time));
    };
    let local = utc.with_timezone(&Local);
    let clock = local.format("%F %T");
    match Local.from_local_datetime(&local.naive_local()) {
        MappedLocalTime::Single(_) => format!("{clock}{fraction}"),
        _ => format!("{clock}{fraction}{}", local.format("%:z")),
    }
}

/// Reads a time as the second, minute or day that it names.
pub fn parse(text: &str, now: Timestamp) -> Result<RangeInclusive<Timestamp>, TimeError> {
    if let Some(why) = mistaken_for_months(text.trim().trim_end_matches("ago"), 12.0) {
        return Err(TimeError::Months(why));
    }
    let now = Local.timestamp_opt(now.seconds, 0).single();
    let read = now.and_then(|now| read(text, &now));
    let (firsts, seconds) = read.ok_or_else(|| TimeError::NotATime(text.to_owned()))?;
    let at = |seconds, nanos| Timestamp { seconds, nanos };
    match firsts {
        (first, second) if first == second => {
            Ok(at(first, 0)..=at(first + seconds - 1, NANOS_PER_SECOND - 1))
        }
        (first, second) => Err(TimeError::TwoTimes(
            text.to_owned(),
            local(at(first, 0)),
            local(at(second, 0)),
        )),
    }
}

/// Like [`parse`], but nine digits after the seconds name one instant, as [`utc_exact`] prints it.
pub fn parse_exact(text: &str, now: Timestamp) -> Result<RangeInclusive<Timestamp>, TimeError> {
    let second = parse(text, now)?;
    let digits = text.split(|letter: char| !letter.is_ascii_digit());
    let nanos = digits
        .filter(|part| part.len() == 9)
        .find_map(|part| part.parse().ok());
    let exact = nanos.filter(|_| text.contains(':')).map(|nanos| Timestamp {
        nanos,
        ..*second.start()
    });
    Ok(exact.map_or(second, |exact| exact..=exact))
}

/// Formats an instant so that a command reads it the same in every time zone.
pub fn utc_exact(time: Timestamp) -> String {
    format!("{}.{:09}Z", moment(time).replace(' ', "T"), time.nanos)
}

/// Reads a time of day with its length in seconds, and its offset from UTC if it has one.
fn clock(text: &str) -> Option<(NaiveTime, i64, Option<FixedOffset>)> {
    let with = |format, seconds| {
        let (time, rest) = NaiveTime::parse_and_remainder(text.trim(), format).ok()?;
        let offset = match rest.trim() {
            "" => None,
            "z" | "utc" => FixedOffset::east_opt(0),
            rest => Some(rest.parse().ok()?),
        };
        Some((time, seconds, offset))
    };
    // The names in `.snapshot` have dots.
    let exact = with("%H:%M:%S%.f", 1).or_else(|| with("%H.%M.%S", 1));
    exact.or_else(|| with("%H:%M", 60))
}

/// Returns the earlier and the later reading of a time's first second, and its length in seconds. A time
/// of day that is still ahead means yesterday.
fn read<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<((i64, i64), i64)> {
    let text = text.trim().to_lowercase();
    let exact = |second| Some(((second, second), 1));
    if let Ok(time) = DateTime::parse_from_rfc3339(&text) {
        return exact(time.timestamp());
    }
    let age = text.strip_suffix("ago").unwrap_or(&text).trim();
    if age.ends_with(char::is_alphabetic)
        && let Ok(age) = parse_duration(age)
    {
        return exact(now.timestamp().checked_sub_unsigned(age.as_secs())?);
    }
    let readings = |date: NaiveDate, time, offset: Option<FixedOffset>| {
        let found = match offset {
            Some(offset) => offset
                .from_local_datetime(&date.and_time(time))
                .map(|at| at.timestamp()),
            None => now
                .timezone()
                .from_local_datetime(&date.and_time(time))
                .map(|at| at.timestamp()),
        };
        // chrono's `Local` gives the two readings in either order.
        let (one, other) = (found.earliest()?, found.latest()?);
        let (first, second) = (one.min(other), one.max(other));
        Some((
            first,
            if second > now.timestamp() {
                first
            } else {
                second
            },
        ))
    };
    let today = now.date_naive();
    let yesterday = today - TimeDelta::days(1);
    let dated = NaiveDate::parse_and_remainder(&text, "%F").ok();
    match dated.or_else(|| Some((yesterday, text.strip_prefix("yesterday")?))) {
        Some((date, "")) => {
            // Summer time changes the length of a day, and may skip its midnight.
            let start = |date| {
                (0..2).find_map(|hour| readings(date, NaiveTime::from_hms_opt(hour, 0, 0)?, None))
            };
            let (first, end) = (start(date)?.0, start(date.succ_opt()?)?.0);
            Some(((first, first), end - first))
        }
        Some((date, rest)) => {
            let (time, seconds, offset) = clock(rest.trim_start_matches('t'))?;
            Some((readings(date, time, offset)?, seconds))
        }
        None => {
            let (time, seconds, offset) = clock(&text)?;
            let past = readings(today, time, offset).filter(|(first, _)| *first <= now.timestamp());
            Some((past.or_else(|| readings(yesterday, time, offset))?, seconds))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_time_is_read_back() {
        let at = |seconds, nanos| Timestamp { seconds, nanos };
        let time = at(1_709_210_096, 5);
        for text in [local(time), local_exact(time)] {
            let read = parse(&text, at(1_800_000_000, 0)).unwrap();
            assert_eq!(*read.start(), at(time.seconds, 0), "{text}");
        }
        assert_eq!(parse_exact(&utc_exact(time), time).unwrap(), time..=time);
        assert!(parse("6M ago", time).is_err() && parse("30M ago", time).is_ok());
        assert!(local(at(i64::MAX, 0)).ends_with(" UTC"));
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-12-25T14:00:00+01:00").unwrap();
        let ago = |text| {
            read(text, &now).map(|((first, _), seconds)| ((now.timestamp() - first) / 60, seconds))
        };
        for text in [
            "13:20",
            " 13:20\r\n",
            "2026-12-25 13:20",
            "2026-12-25T13:20",
            "14:20+02:00",
            "2026-12-25 12:20 UTC",
        ] {
            assert_eq!(ago(text), Some((40, 60)), "{text}");
        }
        for text in ["13:20:00", "40m", "40 min ago", "2026-12-25T12:20:00Z"] {
            assert_eq!(ago(text), Some((40, 1)), "{text}");
        }
        assert_eq!(ago("15:00"), Some((23 * 60, 60)));
        assert_eq!(ago("Yesterday 13:00"), Some((25 * 60, 60)));
        assert_eq!(ago("2026-12-24"), Some((38 * 60, 86_400)));
        for text in ["", "13", "25:00", "noon", "2026-13-01"] {
            assert_eq!(ago(text), None, "{text}");
        }
    }
}
