//! Orders acquisitions against other sessions: their requests in progress, and their idle leases.

use super::state::Sessions;
use dfs_meta::tables::{rows::InodeRow, txn::Rows};
use dfs_proto::{
    attr::FileKind,
    id::{InodeId, SessionId},
    session::{Event, Recall},
};
use futures::future::join_all;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::timeout;

/// The longest wait for idle holders. The acquisition then goes without their inodes.
const EVICTION_WAIT: Duration = Duration::from_millis(250);

/// The largest open file that is recalled with a neighbour. Its reader loses the cached pages.
const NEIGHBOUR_BYTES_MAX: u64 = 1 << 20;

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
    /// The ended sessions whose leases no sweep has dropped yet.
    pub(crate) fn ended_holders(&self) -> BTreeSet<SessionId> {
        let mut ended = self.leases.lock().sessions();
        ended.retain(|one| !self.table.lock().is_open(*one));
        ended
    }

    /// Pins inodes. Do that before looking for their writers.
    pub(crate) fn pin(&self, inodes: impl IntoIterator<Item = InodeId>) -> Pinned<'_> {
        let (inodes, mut leases) = (Vec::from_iter(inodes), self.leases.lock());
        inodes.iter().for_each(|inode| leases.pin(*inode));
        Pinned {
            sessions: self,
            inodes,
        }
    }

    /// Recalls other sessions' write leases. Unlike [`Sessions::share`], this fences no writer.
    pub(crate) async fn evict_writers(&self, session: SessionId, inodes: &[InodeId]) {
        let sharing = async {
            for (inode, writer, claim, number) in self.ask_to_share(session, inodes) {
                if self.wait_until_heard(writer, number).await {
                    self.leases.lock().shared(inode, claim);
                }
            }
        };
        let _ = timeout(EVICTION_WAIT, sharing).await;
    }

    /// Recalls the attributes of files, so that other sessions close those that they only retain.
    /// No lease ends, so nothing waits for the acknowledgements.
    pub(crate) fn ask_to_close(&self, session: SessionId, inodes: &[InodeId]) {
        let recalls = inodes.iter().map(|inode| recall_of(*inode, false, false));
        for (reader, recalls) in self.by_reader(session, recalls) {
            self.send_recalls(reader, &recalls);
        }
    }

    /// Recalls the neighbours of these files from distant readers, which would otherwise delay a change
    /// of each. Returns the leases to evict once a later event is acknowledged.
    pub(super) fn recall_neighbours(
        &self,
        recalls: &[(SessionId, Recall)],
    ) -> Vec<(SessionId, InodeId)> {
        let is_cheap = |inode: &InodeId| {
            let row = self
                .reader
                .view_tables()
                .row::<InodeRow>(*inode)
                .ok()
                .flatten();
            row.is_some_and(|row| {
                row.kind == FileKind::File && (row.opens == 0 || row.size <= NEIGHBOUR_BYTES_MAX)
            })
        };
        let (mut recalled, now) = (Vec::new(), self.now());
        for (reader, recall) in recalls
            .iter()
            .filter(|(_, one)| one.names.is_empty() && !one.whole)
        {
            if !self.remotes.lock().is_series(*reader, recall.inode, now) {
                continue;
            }
            let mut idle = self.leases.lock().idle_beside(*reader, recall.inode, now);
            idle.retain(is_cheap);
            self.send_recalls(
                *reader,
                &Vec::from_iter(idle.iter().map(|one| recall_of(*one, false, true))),
            );
            recalled.extend(idle.into_iter().map(|inode| (*reader, inode)));
        }
        recalled
    }

    fn by_reader(
        &self,
        session: SessionId,
        recalls: impl Iterator<Item = Recall>,
    ) -> BTreeMap<SessionId, Vec<Recall>> {
        let mut recalled: BTreeMap<SessionId, Vec<Recall>> = BTreeMap::new();
        for recall in recalls {
            let holders = self.leases.lock().holders(recall.inode);
            for reader in holders.into_iter().filter(|one| *one != session) {
                recalled.entry(reader).or_default().push(recall.clone());
            }
        }
        recalled
    }

    /// Returns the number of the last event.
    fn send_recalls(&self, reader: SessionId, recalls: &[Recall]) -> Option<u64> {
        let mut table = self.table.lock();
        let send = |recall: &Recall| table.send_event(reader, Event::Recall(recall.clone()));
        recalls.iter().filter_map(send).max()
    }

    /// Recalls the read leases that other sessions got before `since`. Each inode comes with whether
    /// it is a directory.
    pub(crate) async fn evict_readers(
        &self,
        session: SessionId,
        inodes: &[(InodeId, bool)],
        since: Duration,
    ) {
        let recalls = inodes
            .iter()
            .map(|&(inode, whole)| recall_of(inode, whole, !whole));
        let recalled = self.by_reader(session, recalls);
        let evictions = recalled.into_iter().map(async |(reader, recalls)| {
            if let Some(last) = self.send_recalls(reader, &recalls) {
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

fn recall_of(inode: InodeId, whole: bool, content: bool) -> Recall {
    Recall {
        inode,
        names: Vec::new(),
        whole,
        content,
        writes: None,
    }
}
