//! Recent refusals by peer, for a note and for at most one log line a minute. Pure.

use dfs_host::report::Problem;
use dfs_proto::service::Alarm;
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// The interval between two log lines about one peer, and the lifetime of the note.
const PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of peers logged in one period.
const PEERS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Refusals {
    logged: BTreeMap<String, Duration>,
    /// The time, peer and reason of the latest refusal.
    latest: Option<(Duration, String, String)>,
}

/// Drops the port, which differs for each link of a peer.
fn peer(from: &str) -> String {
    let address = from.parse::<SocketAddr>();
    address.map_or_else(|_| from.to_owned(), |at| at.ip().to_canonical().to_string())
}

impl Refusals {
    pub(crate) fn note(&mut self, from: &str, why: &str, now: Duration) {
        self.latest = Some((now, peer(from), why.replace(char::is_control, " ")));
    }

    /// Whether a log line about this peer is due; if so, the next is due in a minute.
    pub(super) fn take_line(&mut self, from: &str, now: Duration) -> bool {
        self.logged.retain(|_, at| now < *at + PERIOD);
        let peer = peer(from);
        let due = self.logged.len() < PEERS_MAX && !self.logged.contains_key(&peer);
        if due {
            self.logged.insert(peer, now);
        }
        due
    }

    pub(crate) fn alarm(&self, now: Duration) -> Option<Alarm> {
        let (at, peer, why) = self.latest.as_ref()?;
        let (peer, why) = (peer.clone(), why.clone());
        (now < *at + PERIOD).then(|| Problem::PeerRefused { peer, why }.alarm())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_is_logged_once_a_minute_and_the_alarm_expires() {
        let mut refusals = Refusals::default();
        assert!(refusals.take_line("10.0.0.9:1", Duration::ZERO));
        assert!(!refusals.take_line("[::ffff:10.0.0.9]:2", PERIOD / 2));
        assert!(refusals.take_line("10.0.0.8:1", PERIOD / 2));
        assert!(refusals.take_line("10.0.0.9:3", PERIOD));
        refusals.note("10.0.0.9:3", "two\nlines", PERIOD);
        assert!(refusals.alarm(PERIOD).unwrap().what.ends_with("two lines."));
        assert_eq!(refusals.alarm(PERIOD * 2), None);
    }
}
