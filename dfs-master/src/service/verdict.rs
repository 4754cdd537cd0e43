//! Gives each master the leader's view of the cluster, so that all pages and metrics agree.

use super::overview::AdminService;
use crate::{leader::Leader, members::Member};
use dfs_proto::{
    error::FsError,
    service::{AdminClient, Condition, Status},
    wire::{Client, Greeting, Revised, ServiceKind, UPKEEP_REVISION, dial_as, within},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::runtime::Handle;

/// The timeout of the dial, and that of the call.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The condition, or `None` if no leader of this revision answers. Blocks a thread of the runtime's pool.
pub(crate) fn condition(
    member: &Member,
    leader: Option<&Arc<Leader>>,
    lists_sessions: bool,
) -> Option<Result<Condition, FsError>> {
    match leader.cloned() {
        Some(leader) => {
            leader.is_viewed.store(true, Ordering::Relaxed);
            Some(AdminService { leader }.assess(lists_sessions))
        }
        None => Handle::current().block_on(fetch(member, true)).map(Ok),
    }
}

/// The status, or `None` if no leader of this revision provides it.
pub(crate) async fn status(member: &Member, leader: Option<Arc<Leader>>) -> Option<Status> {
    match leader {
        Some(leader) => AdminService { leader }.overview().ok(),
        None => Some(fetch(member, false).await?.status),
    }
}

/// The leader takes a question without the sessions for a viewer's, and tries the disks.
async fn fetch(member: &Member, is_viewed: bool) -> Option<Condition> {
    let greeting = Greeting {
        service: ServiceKind::Admin,
        filesystem: Some(member.host.filesystem),
    };
    let address = member.onward()?.parse().ok()?;
    let dialed = dial_as(&member.secrets.keyring, &address, &greeting, TIMEOUT).await;
    let link: Revised<AdminClient> = Revised::over(dialed.ok()?.link);
    let client = (link.revision >= UPKEEP_REVISION).then_some(link.client)?;
    client
        .condition(within(TIMEOUT), !is_viewed)
        .await
        .ok()?
        .ok()
}
