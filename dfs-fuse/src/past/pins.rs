//! Keeps the snapshots in use from expiring: those with open handles, and the recently closed ones.

use dfs_client::Dfs;
use dfs_proto::{id::SessionId, service::PINNED_MAX};
use parking_lot::Mutex;
use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::{Instant, sleep};

/// A snapshot stays pinned for this time after its last close.
const LINGER: Duration = Duration::from_secs(300);
const INTERVAL: Duration = Duration::from_secs(5);

/// The pins of a mount.
#[derive(Debug, Default)]
pub(super) struct Pins {
    /// The handles of each snapshot, and its last use.
    used: Mutex<BTreeMap<u32, (usize, Instant)>>,
    /// The pins that were last sent, and the session that has them.
    sent: tokio::sync::Mutex<(Vec<u32>, Option<SessionId>)>,
}

/// One use of a snapshot, until it is dropped.
#[derive(Debug)]
pub(super) struct Use(Arc<Pins>, u32);

impl Drop for Use {
    fn drop(&mut self) {
        if let Some(used) = self.0.used.lock().get_mut(&self.1) {
            *used = (used.0 - 1, Instant::now());
        }
    }
}

impl Pins {
    pub(super) fn hold(self: &Arc<Self>, snapshot: u32) -> Use {
        let mut used = self.used.lock();
        let handles = used.get(&snapshot).map_or(0, |(handles, _)| *handles);
        used.insert(snapshot, (handles + 1, Instant::now()));
        Use(self.clone(), snapshot)
    }

    fn wanted(&self) -> Vec<u32> {
        let mut used = self.used.lock();
        used.retain(|_, (handles, last)| *handles > 0 || last.elapsed() < LINGER);
        let mut all = Vec::from_iter(used.iter());
        all.sort_by_key(|(_, (handles, last))| Reverse((*handles > 0, *last)));
        let mut numbers =
            Vec::from_iter(all.into_iter().take(PINNED_MAX).map(|(number, _)| *number));
        numbers.sort_unstable();
        numbers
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
