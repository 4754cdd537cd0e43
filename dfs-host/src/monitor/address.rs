//! The `metrics` setting, and the record of the bound address in a data folder.

use crate::{folder, settings::parse_listen};
use dfs_proto::wire::Address;
use std::{fmt, fs, path::Path, str::FromStr};

/// The file in a data folder that holds the URL.
const URL_FILE: &str = "http";

/// The value of `--metrics`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MetricsAddress {
    /// The daemon serves no HTTP.
    Off,
    /// The daemon listens at this `HOST:PORT`.
    At(String),
}

impl FromStr for MetricsAddress {
    type Err = String;

    /// A port without a host means loopback, because the endpoint has no login.
    fn from_str(text: &str) -> Result<MetricsAddress, String> {
        let text = text.trim().to_lowercase();
        if ["off", "none", "no", "false"].contains(&text.as_str()) {
            return Ok(MetricsAddress::Off);
        }
        let text = text.strip_prefix("http://").unwrap_or(&text);
        let text = text.trim_end_matches('/').trim_end_matches("/metrics");
        if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
            return Ok(MetricsAddress::At(format!("127.0.0.1:{port}")));
        }
        match parse_listen(text).map(|address| address.parse()) {
            Ok(Ok(Address::Tcp(at))) => Ok(MetricsAddress::At(at)),
            _ => Err("this is not a TCP address; write host:port, a port, or \"off\"".to_owned()),
        }
    }
}

impl fmt::Display for MetricsAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MetricsAddress::Off => "off",
            MetricsAddress::At(at) => at,
        })
    }
}

/// Records a daemon's URL in its data folder, or removes the record of an earlier start.
pub fn note_url(data: &Path, url: Option<&str>) {
    match url {
        Some(url) => folder::note(data, URL_FILE, url),
        None => drop(fs::remove_file(data.join(URL_FILE))),
    }
}

/// Returns the URL of the daemon that last used a data folder, as `http://HOST:PORT/`.
pub fn noted_url(data: &Path) -> Option<String> {
    let text = fs::read_to_string(data.join(URL_FILE)).ok()?;
    text.lines().next().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_type_them() {
        let read = |text: &str| text.parse::<MetricsAddress>().map(|at| at.to_string());
        for (typed, meant) in [
            (" Off\r", "off"),
            ("false", "off"),
            ("9100", "127.0.0.1:9100"),
            (":0", "127.0.0.1:0"),
            ("[::]:7480", "[::]:7480"),
            ("HTTP://Alpha:7480/metrics", "alpha:7480"),
        ] {
            assert_eq!(read(typed).as_deref(), Ok(meant));
        }
        for wrong in [
            "",
            "on",
            "70000",
            "a:70000",
            "::1",
            "unix:/a",
            "https://a:1",
            "a:1,b:2",
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }
}
