//! Makes sessions send their deferred changes, before a read without leases or a change of rules.

use super::state::Sessions;
use dfs_meta::command::Act;
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    name::Name,
    session::Event,
};
use std::{ops::Range, time::Duration};
use tokio::time::{Instant, timeout_at};

/// Maximum wait for deferred changes before an administrator's read. A healthy session needs
/// milliseconds.
const DRAIN_WAIT: Duration = Duration::from_millis(250);
/// Maximum further wait for a session that defers changes of a path. A live one answers within 2 s.
const PATH_WAIT: Duration = Duration::from_secs(4);
/// Maximum wait for deferred changes before a quota or policy changes.
const RELEASE_WAIT: Duration = Duration::from_secs(2);
/// Maximum wait for deferred changes before a requested snapshot.
const SNAPSHOT_WAIT: Duration = Duration::from_secs(10);

impl Sessions {
    /// Waits briefly for the deferred changes of all sessions, for a reader that takes no leases.
    pub(crate) async fn drain_all(&self) -> Result<(), FsError> {
        self.drain(|_, _| true, false, DRAIN_WAIT).await.map(drop)
    }

    /// Like [`Sessions::drain_all`], but waits longer for a session that may have changed a name of
    /// `path`, which starts at `root`.
    pub(crate) async fn drain_path(&self, root: InodeId, path: &[u8]) -> Result<(), FsError> {
        let mut late = self.drain(|_, _| true, false, DRAIN_WAIT).await?;
        let (mut at, mut searched) = (root, Vec::new());
        for part in path.split(|byte| *byte == b'/') {
            let next = match part {
                _ if late.is_empty() => return Ok(()),
                b"" | b"." => continue,
                b".." if at == root => continue,
                b".." => self.reader.parent(at),
                name => self.reader.lookup(at, &Name::new(name)?),
            };
            searched.push(at);
            let Ok(next) = next else { break };
            at = next.answer.inode;
        }
        late.retain(|session| {
            let leases = self.leases.lock();
            searched.iter().any(|at| leases.writes(*session, *at))
        });
        self.drain(|session, _| late.contains(&session), false, PATH_WAIT)
            .await
            .map(drop)
    }

    /// Like [`Sessions::drain_all`], but also waits for a session that has much to send. Returns the
    /// sessions that have not answered.
    pub(crate) async fn drain_patiently(&self) -> Result<Vec<SessionId>, FsError> {
        self.drain(|_, _| true, false, SNAPSHOT_WAIT).await
    }

    /// Waits briefly for the session that may be creating `inode`.
    pub(crate) async fn drain_creator(&self, inode: InodeId) -> Result<(), FsError> {
        self.drain(|_, ids| ids.contains(&inode.0), false, DRAIN_WAIT)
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
        self.drain(|_, _| true, true, RELEASE_WAIT).await.map(drop)
    }

    /// Sends [`Event::Drain`] to the sessions that are `chosen` by id and by unused inode ids, and
    /// waits at most `within`.
    async fn drain(
        &self,
        chosen: impl Fn(SessionId, &Range<u64>) -> bool,
        release: bool,
        within: Duration,
    ) -> Result<Vec<SessionId>, FsError> {
        let mut sent = Vec::new();
        for (session, row) in self.reader.sessions(SessionId(0), usize::MAX)? {
            if row.ids.as_ref().is_some_and(|ids| chosen(session, ids)) {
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
