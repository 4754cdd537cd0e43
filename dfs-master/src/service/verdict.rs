//! Gives each master the leader's view of the cluster, so that all pages and metrics agree.

use super::overview::AdminService;
use crate::{leader::Leader, members::Member};
use dfs_proto::{
    error::FsError,
    service::{AdminClient, Condition, Fact, Facts, Wanted},
    wire::{Client, Greeting, ServiceKind, dial_as, within},
};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::runtime::Handle;

/// The timeout of the dial, and that of the call.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The condition, or `None` if no leader answers. Blocks a thread of the runtime's pool.
pub(crate) fn condition(
    member: &Member,
    leader: Option<&Arc<Leader>>,
) -> Option<Result<Condition, FsError>> {
    match leader.cloned() {
        Some(leader) => {
            leader.is_viewed.store(true, Ordering::Relaxed);
            Some(AdminService { leader }.assess(false))
        }
        None => {
            let asking = facts(member, None, Wanted::only(&[Fact::Condition]));
            Handle::current().block_on(asking)?.ok()?.condition.map(Ok)
        }
    }
}

/// The facts, or `None` if no leader answers.
pub(crate) async fn facts(
    member: &Member,
    leader: Option<Arc<Leader>>,
    wanted: Wanted,
) -> Option<Result<Facts, FsError>> {
    if let Some(leader) = leader {
        return Some(AdminService { leader }.answer(&wanted).await);
    }
    let link = dial(member).await?;
    link.facts(within(TIMEOUT), wanted).await.ok()?.ok().map(Ok)
}

/// A link to the leader that this master follows.
pub(crate) async fn dial(member: &Member) -> Option<AdminClient> {
    let greeting = Greeting {
        service: ServiceKind::Admin,
        filesystem: Some(member.host.filesystem),
    };
    let address = member.onward()?.parse().ok()?;
    let dialed = dial_as(&member.secrets.keyring, &address, &greeting, TIMEOUT).await;
    Some(AdminClient::over(dialed.ok()?.link))
}
