//! Reads and prints local times.

use crate::failure::Failure;
use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeDelta, TimeZone};
use dfs_host::settings::parse_duration;
use dfs_proto::time::{NANOS_PER_SECOND, Timestamp};
use std::ops::RangeInclusive;

/// Formats a time in the local zone, as [`parse`] reads it.
pub(super) fn local(time: Timestamp) -> String {
    let local = Local.timestamp_opt(time.seconds, 0).single();
    local.map_or_else(
        || time.seconds.to_string(),
        |local| local.format("%F %T").to_string(),
    )
}

/// Reads a time as the second, minute or day that it names.
pub(super) fn parse(text: &str, now: Timestamp) -> Result<RangeInclusive<Timestamp>, Failure> {
    let now = Local.timestamp_opt(now.seconds, 0).single();
    let read = now.and_then(|now| read(text, &now));
    let (first, seconds) = read.ok_or_else(|| Failure::NotATime(text.to_owned()))?;
    let at = |seconds, nanos| Timestamp { seconds, nanos };
    Ok(at(first, 0)..=at(first + seconds - 1, NANOS_PER_SECOND - 1))
}

/// Returns the first second of a time, and its length in seconds. A time of day that is still ahead
/// means yesterday.
fn read<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<(i64, i64)> {
    let text = text.trim().to_lowercase();
    if let Ok(exact) = DateTime::parse_from_rfc3339(&text) {
        return Some((exact.timestamp(), 1));
    }
    let age = text.strip_suffix("ago").unwrap_or(&text).trim();
    if age.ends_with(char::is_alphabetic)
        && let Ok(age) = parse_duration(age)
    {
        return Some((now.timestamp().checked_sub_unsigned(age.as_secs())?, 1));
    }
    let clock = |text: &str| {
        let with = |format, seconds| {
            Some((
                NaiveTime::parse_from_str(text.trim(), format).ok()?,
                seconds,
            ))
        };
        with("%H:%M:%S", 1).or_else(|| with("%H:%M", 60))
    };
    let today = now.date_naive();
    let yesterday = || Some((today - TimeDelta::days(1), text.strip_prefix("yesterday")?));
    let (date, (time, seconds)) = match NaiveDate::parse_and_remainder(&text, "%F")
        .ok()
        .or_else(yesterday)
    {
        Some((date, "")) => (date, (NaiveTime::MIN, 86_400)),
        Some((date, rest)) => (date, clock(rest.trim_start_matches('t'))?),
        None => {
            let (time, seconds) = clock(&text)?;
            (
                today - TimeDelta::days((time > now.time()).into()),
                (time, seconds),
            )
        }
    };
    let local = now
        .timezone()
        .from_local_datetime(&NaiveDateTime::new(date, time));
    Some((local.earliest()?.timestamp(), seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = DateTime::parse_from_rfc3339("2026-12-25T14:00:00+01:00").unwrap();
        let ago = |text| {
            read(text, &now).map(|(first, seconds)| ((now.timestamp() - first) / 60, seconds))
        };
        for text in [
            "13:20",
            " 13:20\r\n",
            "2026-12-25 13:20",
            "2026-12-25T13:20",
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
