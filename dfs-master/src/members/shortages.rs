//! Asks the followers whether their disks are filling, for the leader's alarms.

use super::state::Member;
use dfs_proto::wire::{SIZE_REVISION, within};
use std::time::Duration;
use tokio::time::sleep;

/// The interval between two rounds.
const INTERVAL: Duration = Duration::from_secs(2);

/// The wait for an answer. Without one, the last one stands.
const TIMEOUT: Duration = Duration::from_secs(10);

impl Member {
    /// Never returns.
    pub(super) async fn watch_shortages(&self) {
        let peers = &self.host.group.peers;
        loop {
            sleep(INTERVAL).await;
            if self.trust.borrow().is_none() {
                self.shortages.lock().clear();
                continue;
            }
            for (member, peer) in peers.all() {
                let now = self.now();
                if let Some(address) = peer.address(None, now).filter(|_| peer.answers(now))
                    && let Ok(link) = peers.revised_link(address).await
                    && link.revision >= SIZE_REVISION
                    && let Ok(Ok(room)) = link.client.shortage(within(TIMEOUT)).await
                {
                    let mut all = self.shortages.lock();
                    all.remove(&member);
                    all.extend(room.map(|bytes| (member, bytes)));
                }
            }
        }
    }
}
