//! The calls that are sent once, because a stale answer or a later report can replace them.

use super::{Lane, Master, REPORT_MAX};
use dfs_proto::{
    activity::Users,
    error::FsError,
    id::{InodeId, SessionId},
    mount::{Ending, MountHealth},
    session::BadReplica,
    view::Space,
    wire::{AHEAD_REVISION, Revised, SUBDIR_REVISION, UPKEEP_REVISION, USERS_REVISION, within},
};
use std::time::Duration;

impl Master {
    /// Reports write leases as shared, and waits for further ones that the master asks for. Acknowledges no event.
    pub(crate) async fn share_ahead(
        &self,
        session: SessionId,
        shared: Vec<(InodeId, u64)>,
    ) -> Option<Vec<(InodeId, u64)>> {
        let (target, Revised { client, revision }) = self.dial(Lane::Requests).await.ok()?;
        if revision < AHEAD_REVISION {
            return None;
        }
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
            let (target, Revised { client, .. }) = self.dial(Lane::Requests).await.ok()?;
            target
                .call(client.statfs(within(timeout), inode))
                .await
                .ok()
        };
        tokio::time::timeout(timeout, ask).await.ok()?
    }

    /// Sends a mount's report within a session. Returns whether the master has recorded it.
    pub(crate) async fn describe_mount(&self, session: SessionId, mut health: MountHealth) -> bool {
        let Ok((target, Revised { client, revision })) = self.dial(Lane::Requests).await else {
            return false;
        };
        health
            .ending
            .take_if(|ending| *ending == Ending::Stale && revision < SUBDIR_REVISION);
        let reply = async {
            client
                .describe_mount(within(REPORT_MAX), session, health)
                .await
        };
        revision >= UPKEEP_REVISION && matches!(target.call(reply).await, Ok(Ok(())))
    }

    /// Sends a mount's busiest users.
    pub(crate) async fn report_users(&self, session: SessionId, users: Users) {
        if let Ok((target, Revised { client, revision })) = self.dial(Lane::Requests).await
            && revision >= USERS_REVISION
        {
            let reply = client.report_users(within(REPORT_MAX), session, users);
            let _ = target.call(reply).await;
        }
    }

    /// Reports unreadable replicas, best effort. A new failure causes a new report.
    pub(crate) async fn report_bad(&self, bad: Vec<BadReplica>) {
        let Ok(session) = self.session().await else {
            return;
        };
        let Ok((target, Revised { client, .. })) = self.dial(Lane::Requests).await else {
            return;
        };
        let reply = client.report_bad(within(REPORT_MAX), session.id, bad);
        if let Err(error) = target.call(reply).await {
            tracing::debug!("could not report bad replicas: {error}");
        }
    }
}
