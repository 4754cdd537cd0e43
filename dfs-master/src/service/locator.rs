//! The service with which any process asks any master for the leader and the group.

use crate::members::{Member, Watching};
use dfs_proto::{
    error::FsError,
    service::{GroupStatus, Located, Locator},
};
use std::{sync::Arc, time::Duration};
use tarpc::context::Context;
use tokio::time::{Instant, sleep_until};

/// A long poll is answered this long before its deadline.
const MARGIN: Duration = Duration::from_secs(1);

/// The service of one link.
#[derive(Clone)]
pub struct LocatorService {
    /// This master.
    pub member: Arc<Member>,
    /// Counts the caller's identity as a watcher while the link is open.
    pub watching: Option<Arc<Watching>>,
}

impl Locator for LocatorService {
    async fn leader(self, context: Context, known: Option<Located>) -> Located {
        let host = &self.member.host;
        let (mut serving, mut memberships) =
            (self.member.trust.subscribe(), host.group.memberships());
        let until = Instant::now() + dfs_proto::wire::time_left(&context).saturating_sub(MARGIN);
        loop {
            let membership = memberships.borrow_and_update().clone();
            let located = Located {
                filesystem: host.filesystem,
                lineage: host.group.peers.lineage(),
                index: membership.index,
                addresses: membership.addresses(),
                epoch: serving
                    .borrow_and_update()
                    .as_ref()
                    .map(|trust| trust.ids.epoch()),
            };
            if known.as_ref() != Some(&located) {
                return located;
            }
            tokio::select! {
                () = sleep_until(until) => return located,
                _ = serving.changed() => {}
                _ = memberships.changed() => {}
            }
        }
    }

    async fn masters(self, _: Context) -> Result<GroupStatus, FsError> {
        Ok(self.member.status())
    }
}
