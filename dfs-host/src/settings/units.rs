//! Parses and formats sizes and durations with units: `256MiB`, `1.5GB`, `75s`, `250ms`.
//!
//! For use as value parsers: `#[arg(long, value_parser = parse_bytes)]`.

use std::{fmt::Write, time::Duration};

/// The text is not a valid size or duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UnitError {
    /// The text does not begin with a number.
    #[error("{0:?} does not begin with a number; write it like {1}")]
    NoNumber(String, &'static str),
    /// The unit is unknown.
    #[error("{0:?} is not a unit; use one of {1}")]
    Unit(String, &'static str),
    /// The text has decimals but no unit, so it is probably no number of bytes.
    #[error("{0:?} is no whole number of bytes; add a unit, as in {0}GiB")]
    Fraction(String),
    /// The value overflows 64 bits.
    #[error("{0:?} is too large")]
    TooLarge(String),
}

/// Unit names and their multipliers.
type Units = &'static [(&'static str, u64)];

const BYTES: Units = &[
    ("", 1),
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("k", 1 << 10),
    ("m", 1 << 20),
    ("g", 1 << 30),
    ("t", 1 << 40),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

const DAY: u64 = 86_400_000_000_000;

const NANOS: Units = &[
    ("ns", 1),
    ("us", 1_000),
    ("ms", 1_000_000),
    ("", 1_000_000_000),
    ("s", 1_000_000_000),
    ("sec", 1_000_000_000),
    ("second", 1_000_000_000),
    ("m", 60_000_000_000),
    ("min", 60_000_000_000),
    ("minute", 60_000_000_000),
    ("h", 3_600_000_000_000),
    ("hour", 3_600_000_000_000),
    ("d", DAY),
    ("day", DAY),
    ("w", 7 * DAY),
    ("week", 7 * DAY),
    ("month", 30 * DAY),
    ("y", 365 * DAY),
    ("year", 365 * DAY),
];

/// Bytes: `4096`, `64KiB` or `64k` (both 65,536), `1.5GB` (1,500,000,000). Case does not matter.
pub fn parse_bytes(text: &str) -> Result<u64, UnitError> {
    let names = "B, KiB, MiB, GiB, TiB, kB, MB, GB, TB";
    let (bytes, text) = (parse(text, BYTES, "256MiB", names)?, text.trim());
    let decimals = text.split_once('.').map_or("", |parts| parts.1);
    match decimals.parse::<u128>() {
        Ok(1..) => Err(UnitError::Fraction(text.to_owned())),
        _ => Ok(bytes),
    }
}

/// The prefixes of rates in bits. As on links, they are decimal unless they have an `i`.
const BITS: Units = &[
    ("", 1),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
    ("ki", 1 << 10),
    ("mi", 1 << 20),
    ("gi", 1 << 30),
    ("ti", 1 << 40),
];

/// Splits a rate into its number and its unit, and says whether `/s` or `ps` followed.
fn split_rate(text: &str) -> (&str, &str, bool) {
    let text = text.trim();
    let amount = ["/s", "/S", "/sec", "ps"]
        .iter()
        .find_map(|end| text.strip_suffix(end));
    let (amount, has_second) = (amount.unwrap_or(text).trim_end(), amount.is_some());
    let (number, unit) = amount.split_at(amount.trim_end_matches(char::is_alphabetic).len());
    (number, unit, has_second)
}

/// Bytes per second: a size, with or without `/s`, or bits as in `40Mb/s`, `40Mbit/s` and `40Mbps`.
pub fn parse_rate(text: &str) -> Result<u64, UnitError> {
    let ((number, unit, has_second), names) = (
        split_rate(text),
        "KiB/s, MiB/s, GiB/s, MB/s, kbit/s, Mbit/s, Gbit/s",
    );
    let lower = unit.to_ascii_lowercase();
    let short = unit
        .strip_suffix('b')
        .filter(|_| has_second && mistaken_for_bits(text).is_none());
    let bits = lower
        .strip_suffix("bit")
        .or(lower.strip_suffix("bits"))
        .or(short);
    let rate = match bits {
        Some(prefix) => parse(&format!("{number}{prefix}"), BITS, "40Mbit/s", names)
            .map(|bits| bits.div_ceil(8)),
        None => parse(&format!("{number}{unit}"), BYTES, "50MiB/s", names),
    };
    rate.map_err(|error| match error {
        UnitError::NoNumber(_, example) => UnitError::NoNumber(text.to_owned(), example),
        UnitError::TooLarge(_) => UnitError::TooLarge(text.to_owned()),
        other @ (UnitError::Unit(..) | UnitError::Fraction(_)) => other,
    })
}

/// The remedy for a rate such as `40mb/s` or `40Mb`, which counts as bytes but could mean bits.
pub fn mistaken_for_bits(text: &str) -> Option<String> {
    let (number, unit, has_second) = split_rate(text);
    let prefix = unit.strip_suffix('b')?;
    let is_unclear = match has_second {
        true => {
            !text.trim().ends_with("ps")
                && (["m", "g", "t"].contains(&prefix) || prefix.ends_with('i'))
        }
        false => ["K", "M", "G", "T"].contains(&prefix),
    };
    let (number, prefix) = (number.trim(), prefix.to_uppercase().replace('I', "i"));
    is_unclear.then(|| {
        format!(
            "{unit} could mean bytes or bits; write {number}{prefix}B/s or {number}{prefix}bit/s"
        )
    })
}

/// A duration: `75s` or `75`, `250ms`, `1.5h`, `30 days`. A month has 30 days, and a year 365.
pub fn parse_duration(text: &str) -> Result<Duration, UnitError> {
    let is_plural = |rest: &&str| {
        let unit = rest.trim_start_matches(|c: char| !c.is_alphabetic());
        unit.len() > 2
    };
    let text = text.trim_end();
    let singular = text.strip_suffix(['s', 'S']).filter(is_plural);
    let names = "ns, us, ms, s, min, h, d, w, months, y";
    parse(singular.unwrap_or(text), NANOS, "75s", names).map(Duration::from_nanos)
}

/// The remedy for a time such as `6M`, which is minutes but could mean up to `most` months.
pub fn mistaken_for_months(text: &str, most: f64) -> Option<String> {
    let number = text.trim().strip_suffix('M')?.trim();
    let is_plausible = number.parse().is_ok_and(|n: f64| n > 0.0 && n <= most);
    is_plausible
        .then(|| format!("M could mean minutes or months; write {number}min or {number}months"))
}

fn parse(
    text: &str,
    units: Units,
    example: &'static str,
    names: &'static str,
) -> Result<u64, UnitError> {
    let trimmed = text.trim();
    let digits = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = trimmed.split_at(digits.unwrap_or(trimmed.len()));
    let no_number = || UnitError::NoNumber(text.to_owned(), example);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    if [whole, fraction]
        .iter()
        .any(|d| !d.bytes().all(|b| b.is_ascii_digit()))
    {
        return Err(no_number());
    }
    // Digits beyond 18 decimal places are worth less than the smallest unit.
    let fraction = &fraction[..fraction.len().min(18)];
    if whole.is_empty() || fraction.is_empty() {
        return Err(no_number());
    }
    let unit = unit.trim().to_ascii_lowercase();
    let Some((_, scale)) = units.iter().find(|(name, _)| *name == unit) else {
        return Err(UnitError::Unit(unit, names));
    };
    let too_large = || UnitError::TooLarge(text.to_owned());
    let whole: u64 = whole.parse().map_err(|_| too_large())?;
    let tens = 10u128.pow(u32::try_from(fraction.len()).expect("at most 18"));
    let part: u128 = fraction.parse().map_err(|_| no_number())?;
    let part = u64::try_from(part * u128::from(*scale) / tens).expect("below one unit");
    let sum = whole.checked_mul(*scale).and_then(|w| w.checked_add(part));
    sum.ok_or_else(too_large)
}

/// Formats a size with three significant digits: `812 B`, `1.50 GiB`, `37.2 MiB`.
pub fn show_bytes(bytes: u64) -> String {
    const NAMES: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    // In thousandths of the unit, so that rounding needs no floating point.
    let exponent = bytes.ilog2() / 10;
    let mut name = exponent as usize - 1;
    let thousandths = |unit: u32| (u128::from(bytes) * 1000) >> (10 * unit);
    let mut value = thousandths(exponent);
    // 1,023.6 of a unit reads better as 1.00 of the next.
    if value >= 999_500 && name + 1 < NAMES.len() {
        name += 1;
        value = thousandths(exponent + 1);
    }
    let (places, step) = match value {
        0..9_995 => (2, 10),
        9_995..99_950 => (1, 100),
        _ => (0, 1000),
    };
    let rounded = (value + step / 2) / step;
    let tens = 10u128.pow(places);
    let mut shown = (rounded / tens).to_string();
    if places > 0 {
        let width = places as usize;
        write!(shown, ".{:0width$}", rounded % tens).expect("writing to a string cannot fail");
    }
    format!("{shown} {}", NAMES[name])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read() {
        for (text, bytes) in [
            ("0", 0),
            ("4096", 4096),
            ("256MiB", 256 << 20),
            ("256 mib", 256 << 20),
            ("64k", 65536),
            ("50Gi", 50 << 30),
            ("1.5GB", 1_500_000_000),
            ("0.5KiB", 512),
            ("16777215TiB", 16_777_215 << 40),
        ] {
            assert_eq!(parse_bytes(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn a_fraction_needs_a_unit() {
        assert_eq!(parse_bytes("0.2"), Err(UnitError::Fraction("0.2".into())));
        assert_eq!(parse_bytes("4096.0"), Ok(4096));
    }

    #[test]
    fn durations_are_read() {
        for (text, ms) in [
            ("75s", 75_000),
            ("75", 75_000),
            ("250ms", 250),
            ("1.5h", 5_400_000),
            ("5M", 300_000),
            ("2 mins", 120_000),
            ("30 days", 30 * 86_400_000),
            ("2w", 14 * 86_400_000),
            ("6 Months", 180 * 86_400_000),
            ("1y", 365 * 86_400_000),
        ] {
            assert_eq!(
                parse_duration(text),
                Ok(Duration::from_millis(ms)),
                "{text}"
            );
        }
    }

    #[test]
    fn a_rate_may_name_its_second() {
        assert_eq!(parse_rate("50MB/s"), parse_bytes("50MB"));
        assert!(parse_bytes("50MB/s").is_err());
    }

    #[test]
    fn a_rate_in_bits_is_an_eighth() {
        for text in "40Mb/s,40 Mb/s,0.04Gb/s,40000kb/s,40Mbit/s,40 MBit/s,40mbit,40Mbits/sec,40Mbps,40mbps,5MB/s,5MBps,5mb".split(',') {
            assert_eq!((parse_rate(text), mistaken_for_bits(text)), (Ok(5_000_000), None), "{text}");
        }
        assert_eq!(parse_rate("8Mibit/s"), parse_rate("1MiB/s"));
        // A rate of 0 ends a limit.
        assert_eq!(parse_rate("1bit/s"), Ok(1));
        for text in ["Mbps", "40MBPS", "40Mb/h", "40xbit/s", "4,5Mbit/s"] {
            assert!(parse_rate(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_unclear_rate_stays_bytes_and_has_a_remedy() {
        for (text, bytes) in [
            ("40mb/s", "40MB/s"),
            ("40Mb", "40MB/s"),
            ("40Mib/s", "40MiB/s"),
        ] {
            assert_eq!(parse_rate(text), parse_rate(bytes));
            assert!(
                mistaken_for_bits(text).is_some_and(|why| why.contains(bytes)),
                "{text}"
            );
        }
    }

    #[test]
    fn only_a_plausible_number_with_a_capital_could_mean_months() {
        assert!(mistaken_for_months(" 6 M", 12.0).is_some_and(|why| why.contains("6months")));
        for plain in ["6m", "6MIN", "30M", "0M", "M"] {
            assert_eq!(mistaken_for_months(plain, 12.0), None, "{plain}");
        }
    }

    #[test]
    fn invalid_sizes_are_rejected_with_a_hint() {
        for (text, says) in [
            ("", "256MiB"),
            ("MiB", "256MiB"),
            ("-1", "256MiB"),
            ("1.", "256MiB"),
            (".5", "256MiB"),
            ("1.2.3", "256MiB"),
            ("5 parsecs", "one of B, KiB"),
            ("99999999999999999999", "too large"),
            ("16777216TiB", "too large"),
        ] {
            let error = parse_bytes(text).expect_err(text).to_string();
            assert!(error.contains(says), "{text}: {error}");
        }
    }

    #[test]
    fn sizes_are_shown_with_three_digits() {
        for (bytes, shown) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.00 KiB"),
            (1536, "1.50 KiB"),
            (10 << 20, "10.0 MiB"),
            ((1 << 20) - 1, "1.00 MiB"),
            (1000 << 20, "0.98 GiB"),
            (999 << 30, "999 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(show_bytes(bytes), shown, "{bytes}");
        }
    }
}
