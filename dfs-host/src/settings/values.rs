//! Value parsers for addresses, paths, names and times: `#[arg(long, value_parser = parse_path)]`.
//!
//! Each parser trims its input. An error states the cause and the remedy; the loader adds the key.

use super::units::{mistaken_for_months, parse_duration};
use dfs_proto::wire::Address;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// A name, which may be empty.
pub fn parse_name(text: &str) -> Result<String, String> {
    let invisible = |c: &char| c.is_control() || ['\u{200b}', '\u{feff}'].contains(c);
    match text.trim().chars().find(invisible) {
        Some(found) => Err(format!("remove the invisible character {found:?}")),
        None => Ok(text.trim().to_owned()),
    }
}

/// A path, made absolute. Unexpanded shell syntax and lists without commas are rejected.
pub fn parse_path(text: &str) -> Result<PathBuf, String> {
    let text = parse_name(text)?;
    if text.is_empty() {
        return Err("the path is empty; write an absolute path, or remove the extra comma".into());
    }
    // The part that exists is taken literally, however odd its name is.
    let existing = Path::new(&text).ancestors().find(|path| path.exists());
    let new = text
        .get(existing.map_or(0, |path| path.as_os_str().len())..)
        .unwrap_or_default();
    if new.starts_with(['~', '$', '"', '\'', '[']) || new.contains("/$") || new.contains(['*', '{'])
    {
        return Err(
            "~, variables, quotes and patterns are not expanded; write the absolute path".into(),
        );
    }
    if [" /", ";/", ":/", ",/"].iter().any(|gap| new.contains(gap)) {
        return Err("this looks like several paths; write one, or use commas in a list".into());
    }
    std::path::absolute(text).map_err(|error| format!("{error}; write an absolute path"))
}

/// The path of a Unix socket, or `none`.
pub fn parse_socket(text: &str) -> Result<String, String> {
    let text = text.trim();
    match text.to_lowercase().as_str() {
        "none" => Ok("none".to_owned()),
        "" | "true" | "false" | "yes" | "no" | "on" | "off" => {
            Err("write the path of the socket, or \"none\"".into())
        }
        _ => parse_path(text.strip_prefix("unix:").unwrap_or(text))
            .map(|path| path.display().to_string()),
    }
}

/// An address to listen on. Port 0 picks a free port.
pub fn parse_listen(text: &str) -> Result<String, String> {
    let text = parse_name(text)?;
    let valid = |c: char| c.is_ascii_alphanumeric() || "-_.:[]%".contains(c);
    match text.parse() {
        Ok(Address::Tcp(at)) if at.chars().all(valid) => Ok(at),
        Ok(Address::Unix(path)) => Ok(Address::Unix(parse_path(&path.to_string_lossy())?).to_string()),
        Ok(Address::Memory(_)) => Ok(text),
        Ok(Address::Tcp(_) | Address::Relayed(_)) | Err(_) => Err(
            "this is not an address; write host:port, [ipv6]:port or unix:/path, with commas in a list".into(),
        ),
    }
}

/// The address of a master. The port is optional.
pub fn parse_master(text: &str) -> Result<String, String> {
    parse_address(&dfs_proto::mount::with_ports(text))
}

/// An address to connect to.
pub fn parse_address(text: &str) -> Result<String, String> {
    let address = parse_listen(text)?;
    match address.parse() {
        Ok(Address::Tcp(at)) if at.ends_with(":0") => {
            Err("port 0 cannot be dialed; write the port that the daemon listens on".into())
        }
        _ => Ok(address),
    }
}

/// A duration of at least one millisecond.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    at_least(text, Duration::from_millis(1))
}

/// A duration of at least one second.
pub fn parse_period(text: &str) -> Result<Duration, String> {
    at_least(text, Duration::from_secs(1))
}

/// A period that people think of in days. A small bare number would count as seconds.
pub fn parse_long_period(text: &str) -> Result<Duration, String> {
    match text.trim().parse::<f64>() {
        Ok(number) if number > 0.0 && number < 3600.0 => Err(format!(
            "the time has no unit; write \"{number}d\" for days, or \"{number}s\" for seconds"
        )),
        _ => parse_period(text),
    }
}

/// The interval between backups. Up to a year, it may not be written with `M`.
pub fn parse_interval(text: &str) -> Result<Duration, String> {
    mistaken_for_months(text, 12.0).map_or_else(|| parse_period(text), Err)
}

fn at_least(text: &str, least: Duration) -> Result<Duration, String> {
    match parse_duration(text).map_err(|error| error.to_string())? {
        Duration::ZERO => Err(format!(
            "zero means neither \"off\" nor \"unlimited\"; write at least {least:?}, or a long time such as 365d"
        )),
        time if time < least => Err(format!("the time is too short; write at least {least:?}")),
        time => Ok(time),
    }
}
