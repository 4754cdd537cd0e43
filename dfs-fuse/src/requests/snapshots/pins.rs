//! Keeps the snapshots in use from expiring: those with open handles, and the recently closed ones.

use crate::requests::fair;
use dfs_client::Dfs;
use dfs_proto::{id::SessionId, service::PINNED_MAX};
use parking_lot::Mutex;
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// A snapshot stays pinned for this time after its last close.
const LINGER: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(5);

/// A snapshot, and its user unless that is the mount itself.
type Reader = (u32, Option<u32>);

/// The pins of a mount.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The handles of each reader, and its last use.
    used: Mutex<BTreeMap<Reader, (usize, Instant)>>,
    /// The pins that were last sent, and the session that has them.
    sent: tokio::sync::Mutex<(Vec<u32>, Option<SessionId>)>,
}

/// One use of a snapshot, until it is dropped.
#[derive(Debug)]
pub(super) struct Use(Arc<Pins>, Reader);

impl Drop for Use {
    fn drop(&mut self) {
        if let Some(used) = self.0.used.lock().get_mut(&self.1) {
            *used = (used.0 - 1, Instant::now());
        }
    }
}

impl Pins {
    pub(super) fn hold(self: &Arc<Self>, snapshot: u32, user: Option<u32>) -> Use {
        let reader = (snapshot, user);
        let mut used = self.used.lock();
        let handles = used.get(&reader).map_or(0, |(handles, _)| *handles);
        used.insert(reader, (handles + 1, Instant::now()));
        Use(self.clone(), reader)
    }

    fn wanted(&self) -> Vec<u32> {
        let mut used = self.used.lock();
        used.retain(|_, (handles, last)| *handles > 0 || last.elapsed() < LINGER);
        let mut all = Vec::from_iter(used.iter());
        all.sort_by_key(|(_, (handles, last))| Reverse((*handles > 0, *last)));
        // The users with open handles have the first turns.
        let mut users: Vec<(_, Vec<u32>)> = Vec::new();
        for (&(snapshot, user), _) in all {
            match users.iter_mut().find(|(known, _)| *known == user) {
                Some((_, own)) => own.push(snapshot),
                None => users.push((user, vec![snapshot])),
            }
        }
        Vec::from_iter(fair::choose(
            users.into_iter().map(|(_, own)| own),
            PINNED_MAX,
        ))
    }

    /// Sends the pins if they have changed. After a failure, reads work until their snapshot expires.
    pub(super) async fn send(&self, dfs: &Dfs, retries: bool) {
        let mut sent = self.sent.lock().await;
        let wanted = self.wanted();
        let is_lost = retries && !wanted.is_empty() && sent.1 != dfs.session_id();
        if wanted != sent.0 || is_lost {
            let session = dfs.pin_snapshots(&wanted).await;
            *sent = (
                wanted,
                session
                    .inspect_err(|error| tracing::debug!("no pin: {error}"))
                    .ok(),
            );
        }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(&self, dfs: &Dfs) {
        loop {
            sleep(INTERVAL).await;
            self.send(dfs, true).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_reader_cannot_take_all_pins() {
        let pins = Arc::new(Pins::default());
        let _modest = pins.hold(99, Some(2));
        let _greedy = Vec::from_iter((0..50).map(|snapshot| pins.hold(snapshot, Some(1))));
        let wanted = pins.wanted();
        assert!(wanted.contains(&99) && wanted.len() == PINNED_MAX);
    }
}
