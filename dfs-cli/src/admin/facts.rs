//! Asks for the [`Facts`], or assembles them from the released calls of an earlier master or relay.

use super::{Admin, PAGE_TIMEOUT, ask, if_offered};
use crate::failure::Failure;
use dfs_proto::{
    service::{AdminClient, Fact, Facts, Wanted},
    wire::{BACKUP_REVISION, FACTS_REVISION, OCCUPANCY_REVISION, TRASH_REVISION, within},
};
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of a call that makes the daemons try their disks.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(30);

impl Admin {
    /// The wanted facts; `None` if the leader or the relay predates them.
    pub(crate) async fn facts(
        &self,
        wanted: Wanted,
        timeout: Duration,
    ) -> Result<Option<Facts>, Failure> {
        let call = async |link: AdminClient| link.facts(within(timeout), wanted).await;
        self.try_since(FACTS_REVISION, call).await
    }

    /// The facts of `dfs status`, after a trial of all disks.
    pub(crate) async fn summary(&self) -> Result<Facts, Failure> {
        // The trial may take longer than `--timeout`, so a cheap call first shows that the leader answers.
        let left = self.first.duration_since(Instant::now());
        let wanted = Wanted {
            tries_disks: Some(()),
            ..Wanted::summary_and(&[Fact::Sessions])
        };
        if self.facts(Wanted::default(), left).await?.is_some()
            && let Some(
                facts @ Facts {
                    condition: Some(_), ..
                },
            ) = self.facts(wanted, TRIAL_TIMEOUT).await?
        {
            return Ok(facts);
        }
        self.released_summary().await
    }

    /// This function covers the builds up to version 0.5.0, and gets no new facts.
    async fn released_summary(&self) -> Result<Facts, Failure> {
        let mut condition = self.condition(true).await?;
        let call = async |link: AdminClient| link.occupancy(within(TRIAL_TIMEOUT)).await;
        let occupancy = self.try_since(OCCUPANCY_REVISION, call).await?;
        let group = self.group().await?.unwrap_or_default();
        // Both questions try disks, and may have raised an alarm.
        if group.keeping_up() < group.voters().1 || occupancy.is_some_and(|all| !all.all_count) {
            condition = self.condition(false).await?;
        }
        let behind = group
            .masters
            .iter()
            .filter_map(|one| Some((one.member, one.behind.clone()?)));
        let mut facts = Facts {
            now: occupancy.map(|all| all.at),
            masters_behind: Some(behind.collect()),
            masters: Some(group),
            occupancy,
            ..Facts::default()
        };
        if self.require_recent("status").is_ok() {
            facts.snapshot_space = if_offered(ask!(self, "status", snapshot_space()).await)?;
        }
        if let Some(space) = facts.snapshot_space {
            if space.evicted_files > 0 {
                facts.evictions = if_offered(ask!(self, "status", evictions()).await)?;
            }
            if condition
                .offsite
                .as_ref()
                .is_some_and(|state| state.run.is_some())
            {
                let call =
                    async |link: AdminClient| link.offsite_progress(within(PAGE_TIMEOUT)).await;
                facts.offsite_progress = self.try_since(TRASH_REVISION, call).await?.flatten();
            }
            let call = async |link: AdminClient| link.backup_space(within(PAGE_TIMEOUT)).await;
            facts.backup = self.try_since(BACKUP_REVISION, call).await?.flatten();
        }
        facts.condition = Some(condition);
        Ok(facts)
    }
}
