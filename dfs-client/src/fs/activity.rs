//! Lets a program report its activity and its health to the master.

use crate::{fs::Dfs, link::ActivitySource};
use dfs_proto::{activity::Users, id::SessionId, mount::MountHealth};
use std::{sync::Arc, time::Duration};

impl Dfs {
    /// Adds the reports of `source` to the session's renewals, until the caller drops or replaces it.
    pub fn report_activity(&self, source: &Arc<dyn ActivitySource>) {
        *self.core.master.activity.lock() = Some(Arc::downgrade(source));
    }

    /// Sends the busiest users once, for `dfs top`.
    pub async fn report_users(&self, users: Users) {
        if let Some(session) = self.session_id() {
            self.core.master.report_users(session, users).await;
        }
    }

    /// The present session, unless it has ended.
    pub fn session_id(&self) -> Option<SessionId> {
        self.core.master.live_session().map(|session| session.id)
    }

    /// Whether acknowledged changes are late, or writes have waited for this long.
    pub fn holds_unsent(&self, waited: Duration) -> bool {
        let is_stalled = || self.waits(1).first().is_some_and(|(age, _)| *age >= waited);
        self.core.master.backlog.is_pending() || self.dirty_bytes() > 0 && is_stalled()
    }

    /// Sends a mount's report once. Returns whether the master has recorded it.
    pub async fn describe_mount(&self, session: SessionId, health: MountHealth) -> bool {
        self.core.master.describe_mount(session, health).await
    }
}
