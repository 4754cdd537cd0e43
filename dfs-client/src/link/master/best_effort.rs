//! The calls that are sent once, because a stale answer or a later report can replace them.

use super::{Lane, Master, REPORT_MAX};
use dfs_proto::{
    activity::Users,
    error::FsError,
    id::{InodeId, SessionId},
    mount::MountHealth,
    session::BadReplica,
    view::Space,
    wire::within,
};
use std::time::Duration;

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
