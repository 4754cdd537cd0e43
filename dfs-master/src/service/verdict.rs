//! Gives each master the leader's view of the cluster, so that all pages and metrics agree.

use super::overview::AdminService;
use crate::{leader::Leader, members::Member};
use dfs_proto::{
    error::FsError,
    service::{AdminClient, Condition, Facts, Wanted},
    wire::{
        Client, FACTS_REVISION, Greeting, Revised, ServiceKind, UPKEEP_REVISION, dial_as, within,
    },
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
) -> Option<Result<Condition, FsError>> {
    match leader.cloned() {
        Some(leader) => {
            leader.is_viewed.store(true, Ordering::Relaxed);
            Some(AdminService { leader }.assess(false))
        }
        None => Handle::current()
            .block_on(async { fetch(&dial(member).await?).await })
            .map(Ok),
    }
}

/// The facts, or `None` if no leader answers. A leader of an earlier build yields only the condition.
pub(crate) async fn facts(
    member: &Member,
    leader: Option<Arc<Leader>>,
    wanted: Wanted,
) -> Option<Result<Facts, FsError>> {
    if let Some(leader) = leader {
        return Some(AdminService { leader }.answer(&wanted).await);
    }
    let link = dial(member).await?;
    if link.revision >= FACTS_REVISION {
        return link
            .client
            .facts(within(TIMEOUT), wanted)
            .await
            .ok()?
            .ok()
            .map(Ok);
    }
    let condition = Some(fetch(&link).await?);
    Some(Ok(Facts {
        condition,
        masters: Some(member.status()),
        ..Facts::default()
    }))
}

/// A link to the leader that this master follows.
pub(crate) async fn dial(member: &Member) -> Option<Revised<AdminClient>> {
    let greeting = Greeting {
        service: ServiceKind::Admin,
        filesystem: Some(member.host.filesystem),
    };
    let address = member.onward()?.parse().ok()?;
    let dialed = dial_as(&member.secrets.keyring, &address, &greeting, TIMEOUT).await;
    Some(Revised::over(dialed.ok()?.link))
}

/// The leader takes a question without the sessions for a viewer's, and tries the disks.
async fn fetch(link: &Revised<AdminClient>) -> Option<Condition> {
    let client = (link.revision >= UPKEEP_REVISION).then_some(&link.client)?;
    client.condition(within(TIMEOUT), false).await.ok()?.ok()
}
