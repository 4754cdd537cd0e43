//! Lets a session give up write leases while its kernel delays the acknowledgement of earlier events.
//!
//! A lookup locks its directory in the kernel, which blocks the invalidation of names there. Two mounts
//! that look up each other's files would therefore wait for each other's acknowledgements (L3).

use super::{leases::NO_SESSION, state::Sessions};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::Event,
};
use std::pin::pin;
use tokio::time::{Instant, timeout_at};

/// An inode, and the number of a write lease on it.
type WriteLease = (InodeId, u64);

impl Sessions {
    /// Ends the `shared` leases of a session, and waits for others that it has been asked to share.
    pub(crate) async fn share_ahead(
        &self,
        session: SessionId,
        shared: &[WriteLease],
    ) -> Result<Vec<WriteLease>, FsError> {
        for &(inode, claim) in shared.iter().filter(|one| self.holds(session, **one)) {
            self.leases.lock().shared(inode, claim);
        }
        if !shared.is_empty() {
            self.shared_ahead.notify_waiters();
        }
        let ended = || FsError::SessionEnded(session);
        let mut news = self.table.lock().watch(session).ok_or_else(ended)?;
        let until = Instant::now() + self.timing().shortened().poll();
        loop {
            let events = self
                .table
                .lock()
                .after(session, 0)
                .ok_or_else(ended)?
                .events;
            let asked = Vec::from_iter(events.into_iter().filter_map(|event| match event {
                Event::Share(inode, claim) if self.holds(session, (inode, claim)) => {
                    Some((inode, claim))
                }
                _ => None,
            }));
            if !asked.is_empty() || timeout_at(until, news.changed()).await.is_err() {
                return Ok(asked);
            }
        }
    }

    /// Returns once a report of [`Sessions::share_ahead`] has left the writer without this lease.
    pub(super) async fn until_shared_ahead(&self, writer: SessionId, lease: WriteLease) {
        loop {
            let mut reported = pin!(self.shared_ahead.notified());
            reported.as_mut().enable();
            if !self.holds(writer, lease) {
                return;
            }
            reported.await;
        }
    }

    fn holds(&self, session: SessionId, (inode, claim): WriteLease) -> bool {
        let writer = self.leases.lock().writer(inode, NO_SESSION);
        writer.is_some_and(|one| (one.session, one.claim) == (session, claim))
    }
}
