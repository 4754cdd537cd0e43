//! Makes sessions send their deferred changes, before a read without leases or a change of rules.

use super::state::Sessions;
use dfs_meta::command::Act;
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    session::Event,
};
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Maximum wait for deferred changes before an administrator's read. A healthy session needs
/// milliseconds.
const DRAIN_WAIT: Duration = Duration::from_millis(250);
/// Maximum wait for deferred changes before a quota or policy changes.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
/// Maximum wait for deferred changes before a requested snapshot.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(10);

impl Sessions {
    /// Waits briefly for the deferred changes of all sessions, for a reader that takes no leases.
    pub(crate) async fn drain_all(&self) -> Result<(), FsError> {
        self.drain(|_| true, false, DRAIN_WAIT).await.map(drop)
    }

    /// Like [`Sessions::drain_all`], but also waits for a session that has much to send. Returns the
    /// sessions that have not answered.
    pub(crate) async fn drain_patiently(&self) -> Result<Vec<SessionId>, FsError> {
        self.drain(|_| true, false, SNAPSHOT_WAIT).await
    }

    /// Waits briefly for the session that may be creating `inode`.
    pub(crate) async fn drain_creator(&self, inode: InodeId) -> Result<(), FsError> {
        self.drain(|ids| ids.contains(&inode.0), false, DRAIN_WAIT)
            .await
            .map(drop)
    }

    /// Proposes a change of a quota or policy, after all sessions have stopped deferring changes.
    pub(crate) async fn change_rule(&self, act: Act) -> Result<(), FsError> {
        let _no_new_leases = self.rule_changes.clone();
        self.stop_deferring().await?;
        self.act(act).await.map(drop)
    }

    /// Makes all sessions release their write leases for deferred changes, and send those changes.
    pub(crate) async fn stop_deferring(&self) -> Result<(), FsError> {
        self.drain(|_| true, true, RELEASE_WAIT).await.map(drop)
    }

    /// Sends [`Event::Drain`] to the sessions whose unused ids are `chosen`, and waits at most
    /// `within`.
    async fn drain(
        &self,
        chosen: impl Fn(&Range<u64>) -> bool,
        release: bool,
        within: Duration,
    ) -> Result<Vec<SessionId>, FsError> {
        let mut sent = Vec::new();
        for (session, row) in self.reader.sessions(SessionId(0), usize::MAX)? {
            if row.ids.as_ref().is_some_and(&chosen) {
                let number = self
                    .table
                    .lock()
                    .send_event(session, Event::Drain { release });
                sent.extend(number.map(|number| (session, number)));
            }
        }
        let (deadline, mut late) = (Instant::now() + within, Vec::new());
        for (session, number) in sent {
            // A late session drains when it resumes.
            if timeout_at(deadline, self.wait_until_heard(session, number)).await != Ok(true) {
                late.push(session);
            }
        }
        Ok(late)
    }
}
