//! Limits the log of refused connections to one line a minute for each peer.

use std::{
    collections::HashMap,
    net::{IpAddr, SocketAddr},
    time::Duration,
};
use tokio::time::Instant;

/// The minimum time between two lines about one peer.
const QUIET: Duration = Duration::from_secs(60);
/// The maximum number of peers logged within that time.
const PEERS_MAX: usize = 256;

/// The time of the last line about each peer. Local callers count as one peer.
#[derive(Default)]
pub(super) struct Refusals(HashMap<Option<IpAddr>, Instant>);

impl Refusals {
    /// Whether to log a refusal of the peer at `from`. Its port is ignored.
    pub(super) fn is_due(&mut self, from: &str, now: Instant) -> bool {
        let peer = from.parse::<SocketAddr>().ok().map(|at| at.ip());
        self.0.retain(|_, logged| now < *logged + QUIET);
        let due = self.0.len() < PEERS_MAX && !self.0.contains_key(&peer);
        if due {
            self.0.insert(peer, now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_a_bounded_number_of_peers_gets_one_line_a_minute() {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        assert!(refusals.is_due("10.0.0.1:1", now));
        assert!(!refusals.is_due("10.0.0.1:2", now + QUIET / 2));
        let flood = (0..1000).filter(|n| refusals.is_due(&format!("[fd00::{n}]:1"), now));
        assert_eq!(flood.count(), PEERS_MAX - 1);
        assert!(refusals.is_due("10.0.0.1:3", now + QUIET));
    }
}
