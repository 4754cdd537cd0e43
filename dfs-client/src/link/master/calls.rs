//! The calls that change nothing in the client: reports, watches, snapshots, running programs and volumes.
//!
//! Some are sent once, because a stale answer or a later report can replace them.

use super::{Lane, Master, MasterLink, REPORT_MAX};
use crate::{error::Error, link::Session};
use dfs_proto::{
    activity::Users,
    change::Change,
    error::FsError,
    id::{InodeId, SessionId},
    mount::MountHealth,
    service::{SnapshotAnswer, SnapshotRequest},
    session::{BadReplica, Notices, Watch, late::Step},
    view::Space,
    volume::{Standing, Tenure, VolumeCall},
    wire::within,
};
use std::{collections::BTreeSet, time::Duration};

impl Master {
    /// Reports write leases as shared, and waits for further ones that the master asks for. Acknowledges no event.
    pub(crate) async fn share_ahead(
        &self,
        session: SessionId,
        shared: Vec<(InodeId, u64)>,
    ) -> Option<Vec<(InodeId, u64)>> {
        let (target, client) = self.dial(Lane::Requests).await.ok()?;
        let reply = client.share_ahead(within(REPORT_MAX), session, shared);
        target.call(reply).await.ok()?.ok()
    }

    /// Requests statfs ahead of the deferred changes, without a session or retries.
    pub(crate) async fn statfs(
        &self,
        inode: InodeId,
        timeout: Duration,
    ) -> Option<Result<Space, FsError>> {
        let ask = async {
            let (target, client) = self.dial(Lane::Requests).await.ok()?;
            target
                .call(client.statfs(within(timeout), inode))
                .await
                .ok()
        };
        tokio::time::timeout(timeout, ask).await.ok()?
    }

    /// Sends a mount's report within a session. Returns whether the master has recorded it.
    pub(crate) async fn describe_mount(&self, session: SessionId, health: MountHealth) -> bool {
        let Ok((target, client)) = self.dial(Lane::Requests).await else {
            return false;
        };
        let reply = client.describe_mount(within(REPORT_MAX), session, health);
        matches!(target.call(reply).await, Ok(Ok(())))
    }

    /// Sends a mount's busiest users.
    pub(crate) async fn report_users(&self, session: SessionId, users: Users) {
        if let Ok((target, client)) = self.dial(Lane::Requests).await {
            let reply = client.report_users(within(REPORT_MAX), session, users);
            let _ = target.call(reply).await;
        }
    }

    /// Reports unreadable replicas, best effort. A new failure causes a new report.
    pub(crate) async fn report_bad(&self, bad: Vec<BadReplica>) {
        let Ok(session) = self.session().await else {
            return;
        };
        let Ok((target, client)) = self.dial(Lane::Requests).await else {
            return;
        };
        let reply = client.report_bad(within(REPORT_MAX), session.id, bad);
        if let Err(error) = target.call(reply).await {
            tracing::debug!("could not report bad replicas: {error}");
        }
    }
}

impl Master {
    pub(crate) async fn watch(&self, request: &Watch) -> Result<Option<Notices>, Error> {
        let session = self.session().await?;
        let id = session.id;
        let send = |link: MasterLink, context| async move {
            link.watch(context, id, request.clone()).await
        };
        self.until_answered("changes for watchers", Some(&session), send)
            .await
    }
}

/// The inode of the last change that may take a permission away.
fn last_restricted<'a>(steps: impl Iterator<Item = &'a Step>) -> Option<InodeId> {
    let (mut made, mut last) = (BTreeSet::new(), None);
    for step in steps {
        // A copy sets the mode of each new file, which has no past.
        let is_old = !made.contains(&step.subject);
        let restricts = match &step.deferred.change {
            Change::Make { .. } => {
                made.insert(step.subject);
                false
            }
            Change::SetAttr { set, .. } => {
                is_old && (set.mode.is_some() || set.uid.or(set.gid).is_some())
            }
            Change::SetXattr { .. } | Change::RemoveXattr { .. } => is_old,
            change => matches!(change, Change::Rename { .. }),
        };
        last = restricts.then_some(step.subject).or(last);
    }
    last
}

impl Master {
    /// Asks about a snapshot. The answer obeys this session's own deferred changes (H6).
    pub(crate) async fn past(&self, request: &SnapshotRequest) -> Result<SnapshotAnswer, Error> {
        let session = self.session().await?;
        let about = match request.asker.is_privileged {
            true => None,
            false => last_restricted(
                session
                    .window
                    .lock()
                    .queue
                    .entries()
                    .map(|entry| &entry.step),
            ),
        };
        let reply = self.ask("a snapshot", about, |client, context, session| {
            let request = request.clone();
            async move { client.past(context, session, request).await }
        });
        Ok(reply.await?.answer)
    }

    /// Replaces the session's pins.
    pub(crate) async fn pin(&self, snapshots: &[u32]) -> Result<SessionId, Error> {
        let id = self.session().await?.id;
        let reply = self.ask("a pin", None, |client, context, session| {
            let snapshots = snapshots.to_vec();
            async move { client.pin(context, session, snapshots).await }
        });
        reply.await.map(|_| id)
    }
}

impl Master {
    /// Whether another client executes the file. The previous release does not know.
    pub(crate) async fn is_running(&self, inode: InodeId) -> Result<bool, Error> {
        loop {
            let session = self.session().await?;
            let id = session.id;
            let send = |link: MasterLink, context| async move {
                match link.is_previous {
                    false => link.is_running(context, id, inode).await,
                    true => Ok(Ok(false)),
                }
            };
            match self.until_answered("a running program", None, send).await {
                Err(Error::Refused(FsError::SessionEnded(_))) => self.end(&session),
                answer => return answer,
            }
        }
    }

    /// Reports that this client executes the file.
    pub(crate) async fn note_running(
        &self,
        session: &Session,
        inode: InodeId,
    ) -> Result<(), Error> {
        let id = session.id;
        let send = |link: MasterLink, context| async move {
            match link.is_previous {
                false => link.note_running(context, id, inode).await,
                true => Ok(Ok(())),
            }
        };
        self.until_answered("a running program", Some(session), send)
            .await
    }
}

impl Master {
    /// Makes the call, and records the volumes that this client owns. Fails with `NotPermitted` until all
    /// masters are upgraded.
    pub(crate) async fn volume(&self, call: VolumeCall) -> Result<Vec<Tenure>, Error> {
        loop {
            let (stamp, session) = (self.lease.stamp(), self.session().await?);
            let id = session.id;
            let send = |link: MasterLink, context| async move {
                match link.is_previous {
                    false => link.volume(context, id, call).await,
                    true => Ok(Err(FsError::NotPermitted)),
                }
            };
            let answer = match self.until_answered("a volume", None, send).await {
                Err(Error::Refused(FsError::SessionEnded(_))) => {
                    self.end(&session);
                    continue;
                }
                answer => self.reply(answer?, stamp).answer,
            };
            let mut owned = self.owned.lock();
            for one in &answer {
                match one.standing {
                    Standing::Owned => owned.insert(one.volume),
                    _ => owned.remove(&one.volume),
                };
            }
            return Ok(answer);
        }
    }
}
