//! Waits that order a request after the changes which the client has acknowledged but not applied.

use super::Master;
use crate::{
    error::Error,
    link::{session::Session, waits::Wait},
};
use dfs_proto::id::InodeId;
use std::{sync::atomic::Ordering, time::Duration};

impl Master {
    /// Waits until the master has applied the deferred changes so far, or only those up to the last
    /// one of inode `about`.
    pub(crate) async fn drain(
        &self,
        session: &Session,
        about: Option<InodeId>,
    ) -> Result<(), Error> {
        match session.window.unapplied(about) {
            Some(number) => self.drain_until(session, number).await,
            None => Ok(()),
        }
    }

    /// Waits until the master has applied deferred change `number`.
    pub(crate) async fn drain_until(&self, session: &Session, number: u64) -> Result<(), Error> {
        let (what, after) = ("earlier changes", self.settings.operation_timeout);
        let _row = self.waits.write(Wait::Master { what, why: None });
        let applied = session
            .ended
            .run_until_cancelled(session.window.applied(number));
        match tokio::time::timeout(after, applied).await {
            Ok(applied) => applied.ok_or(Error::SessionLost),
            Err(_) => Err(self.timed_out(what, after, "the master or the minions do not answer")),
        }
    }

    /// Like [`Master::drain`], for the current session. Its end moves the changes to the backlog.
    pub(crate) async fn drain_current(&self) -> Result<(), Error> {
        let Some(session) = self.live_session() else {
            return Ok(());
        };
        match self.drain(&session, None).await {
            Err(Error::SessionLost) => Ok(()),
            drained => drained,
        }
    }

    /// Waits until the backlog no longer delays a request about these inodes.
    pub(crate) async fn follow_backlog(&self, inodes: &[InodeId]) -> Result<(), Error> {
        self.wait_for_replay(self.backlog.until_clear_for(inodes))
            .await
    }

    /// Waits until the backlog is empty.
    pub(crate) async fn await_backlog(&self) -> Result<(), Error> {
        self.wait_for_replay(self.backlog.until_pending(false))
            .await
    }

    async fn wait_for_replay(&self, done: impl Future<Output = ()>) -> Result<(), Error> {
        if !self.backlog.is_pending() {
            return Ok(());
        }
        let (what, after) = (
            "the replay of earlier changes",
            self.settings.operation_timeout,
        );
        let _row = self.waits.write(Wait::Master { what, why: None });
        let cleared = tokio::time::timeout(after, done).await;
        cleared.map_err(|_| self.timed_out(what, after, "see the mount's log"))
    }

    /// Whether a change that is deferred now can be expected to arrive within milliseconds.
    pub(crate) fn expects_delivery(&self, session: &Session, now: Duration) -> bool {
        // Renewals on time always leave more than a third of the lease.
        let is_renewed = self.lease.left(now) > self.lease_term(session) / 4;
        is_renewed && self.is_linked.load(Ordering::Relaxed) && !self.backlog.is_pending()
    }
}
