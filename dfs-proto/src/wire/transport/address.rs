//! Parses and formats listener addresses: TCP, Unix socket or in-memory.

use std::{fmt, path::PathBuf, str::FromStr};

/// A daemon's listen address, as used in settings and in minion registrations.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Address {
    /// `host:port`, also `[::1]:7400`.
    Tcp(String),
    /// `unix:/run/dfs/master.sock`: a socket on this machine.
    Unix(PathBuf),
    /// `memory:name`: a listener in this process.
    Memory(String),
    /// The leader, through the master at this address. It has no text form to parse.
    Relayed(Box<Address>),
}

impl Address {
    /// Whether the address is reachable only from the same machine.
    pub fn is_local(&self) -> bool {
        let Address::Tcp(at) = self else {
            return true;
        };
        let host = at.rsplit_once(':').map_or(at.as_str(), |(host, _)| host);
        let host = host.trim_matches(['[', ']']);
        let ip = host.parse::<std::net::IpAddr>();
        ip.map_or(host == "localhost", |ip| ip.is_loopback())
    }

    /// The leader, through the master at this address.
    pub fn relayed(&self) -> Address {
        Address::Relayed(Box::new(self.clone()))
    }

    /// Whether a link leads through another master.
    pub fn is_relayed(&self) -> bool {
        matches!(self, Address::Relayed(_))
    }

    /// The listener that this process connects to.
    pub fn first_hop(&self) -> &Address {
        match self {
            Address::Relayed(relay) => relay,
            direct => direct,
        }
    }
}

/// The text is not an address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not an address: write host:port, [ipv6]:port, unix:/path or memory:name")]
pub struct NotAnAddress(pub String);

impl FromStr for Address {
    type Err = NotAnAddress;

    fn from_str(text: &str) -> Result<Address, NotAnAddress> {
        let refused = || NotAnAddress(text.to_owned());
        if let Some(path) = text.strip_prefix("unix:") {
            return match path {
                "" => Err(refused()),
                path => Ok(Address::Unix(PathBuf::from(path))),
            };
        }
        if let Some(name) = text.strip_prefix("memory:") {
            return match name {
                "" => Err(refused()),
                name => Ok(Address::Memory(name.to_owned())),
            };
        }
        let (host, port) = text.rsplit_once(':').ok_or_else(refused)?;
        let bracketed = host.starts_with('[') && host.ends_with(']');
        let plain = !host.contains([':', '[', ']', '/']) && !host.is_empty();
        match port.parse::<u16>() {
            Ok(_) if bracketed || plain => Ok(Address::Tcp(text.to_owned())),
            _ => Err(refused()),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(at) => f.write_str(at),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
            Address::Memory(name) => write!(f, "memory:{name}"),
            Address::Relayed(relay) => write!(f, "the leader behind {relay}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_through_text() {
        for text in [
            "127.0.0.1:7400",
            "[::1]:7400",
            "minion-3:0",
            "unix:/run/dfs/x.sock",
            "memory:m",
        ] {
            let address: Address = text.parse().expect("an address");
            assert_eq!(address.to_string(), text);
        }
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for text in [
            "",
            "host",
            ":7400",
            "host:",
            "host:99999",
            "::1:7400",
            "unix:",
            "memory:",
        ] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
