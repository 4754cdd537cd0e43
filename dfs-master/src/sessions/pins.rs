//! Orders acquisitions against other sessions: their requests in progress, and their idle read leases.

use super::state::Sessions;
use dfs_proto::{
    id::{InodeId, SessionId},
    session::{Event, Recall},
};
use futures::future::join_all;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::timeout;

/// The longest wait for idle readers. The acquisition then goes without their inodes.
const EVICTION_WAIT: Duration = Duration::from_millis(250);

/// Inodes on which no other request acquires a write lease while this guard lives (W7).
pub(crate) struct Pinned<'a> {
    sessions: &'a Sessions,
    inodes: Vec<InodeId>,
}

impl Drop for Pinned<'_> {
    fn drop(&mut self) {
        let mut leases = self.sessions.leases.lock();
        self.inodes.iter().for_each(|inode| leases.unpin(*inode));
    }
}

impl Sessions {
    /// Pins inodes. Do that before looking for their writers.
    pub(crate) fn pin(&self, inodes: impl IntoIterator<Item = InodeId>) -> Pinned<'_> {
        let (inodes, mut leases) = (Vec::from_iter(inodes), self.leases.lock());
        inodes.iter().for_each(|inode| leases.pin(*inode));
        Pinned {
            sessions: self,
            inodes,
        }
    }

    /// Recalls the read leases that other sessions got before `since`. Each inode comes with whether
    /// it is a directory.
    pub(crate) async fn evict_readers(
        &self,
        session: SessionId,
        inodes: &[(InodeId, bool)],
        since: Duration,
    ) {
        let mut recalled: BTreeMap<SessionId, Vec<Recall>> = BTreeMap::new();
        for &(inode, whole) in inodes {
            let holders = self.leases.lock().holders(inode);
            for reader in holders.into_iter().filter(|one| *one != session) {
                let recall = Recall {
                    inode,
                    names: Vec::new(),
                    whole,
                    content: !whole,
                    writes: None,
                };
                recalled.entry(reader).or_default().push(recall);
            }
        }
        let evictions = recalled.into_iter().map(async |(reader, recalls)| {
            let last = {
                let mut table = self.table.lock();
                let send =
                    |recall: &Recall| table.send_event(reader, Event::Recall(recall.clone()));
                recalls.iter().filter_map(send).max()
            };
            if let Some(last) = last {
                self.wait_until_heard(reader, last).await;
            }
            let mut leases = self.leases.lock();
            recalls
                .iter()
                .for_each(|recall| leases.evict(reader, recall.inode, since));
        });
        let _ = timeout(EVICTION_WAIT, join_all(evictions)).await;
    }
}
