//! Gathers the [`Facts`] from the features that know them.

use super::overview::AdminService;
use crate::{
    activity::overview, leader_base::paths, machines::trials, sessions::inquiry,
    snapshots::offsite, space::quotas, volumes,
};
use dfs_meta::machines::events;
use dfs_proto::{
    error::FsError,
    service::{Fact, Facts, LockWait, Wanted},
};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

/// Commands poll, so a trial of the masters' disks serves for this time.
pub(super) const TRIAL_AGE_MAX: Duration = Duration::from_secs(1);
/// The events of one reply.
const EVENTS_MAX: usize = 100;

impl AdminService {
    /// Answers a request whose names the caller may see.
    pub(super) async fn answer(&self, wanted: &Wanted) -> Result<Facts, FsError> {
        if wanted.tries_disks.is_some() {
            tokio::join!(
                trials::for_status(&self.leader),
                self.leader.member.try_disks(TRIAL_AGE_MAX)
            );
        } else if wanted.is_command.is_some() {
            if wanted.facts().any(|fact| fact == Fact::MastersBehind) {
                self.leader.member.try_disks(TRIAL_AGE_MAX).await;
            }
        } else if wanted.facts().any(|fact| fact == Fact::Condition) {
            // A viewer waits for no trial, and sees its result in a later reply.
            self.leader.is_viewed.store(true, Ordering::Relaxed);
        }
        let mut all = Facts::default();
        for fact in wanted.facts() {
            Box::pin(self.add(fact, wanted, &mut all)).await?;
        }
        Ok(all)
    }

    /// One fact, for a call of the previous release.
    pub(super) async fn one<T>(
        &self,
        fact: Fact,
        field: fn(Facts) -> Option<T>,
    ) -> Result<T, FsError> {
        let found = field(self.answer(&Wanted::only(&[fact])).await?);
        Ok(found.expect("the leader knows this fact in every state"))
    }

    async fn add(&self, fact: Fact, wanted: &Wanted, all: &mut Facts) -> Result<(), FsError> {
        let leader = &*self.leader;
        let (roster, snapshots) = (&leader.minions.roster, &leader.snapshots);
        match fact {
            Fact::Now => all.now = Some(leader.host.clock.wall()),
            Fact::Condition => all.condition = Some(self.assess(false)?),
            Fact::Masters => all.masters = Some(leader.member.status()),
            Fact::MastersBehind => {
                let masters = leader.member.status().masters.into_iter();
                all.masters_behind = Some(
                    masters
                        .filter_map(|one| Some((one.member, one.behind?)))
                        .collect(),
                );
            }
            Fact::DiskNotes => all.disk_notes = Some(roster.lock().disk_notes()),
            Fact::Scrubs => all.scrubs = Some(roster.lock().scrubs()),
            Fact::OffsiteProgress => all.offsite_progress = offsite::progress(snapshots)?,
            Fact::Occupancy => {
                all.occupancy =
                    Some(quotas::occupancy(&leader.space, trials::all_count(leader)).await?);
            }
            Fact::SnapshotSpace => all.snapshot_space = Some(snapshots.snapshot_space()?),
            Fact::Backup => all.backup = snapshots.backup_space()?,
            Fact::Evictions => all.evictions = Some(snapshots.snapshot_space_row()?.evictions),
            Fact::Volumes => all.volumes = Some(volumes::describe(leader).await?),
            Fact::Snapshots => all.snapshots = Some(snapshots.snapshots()?),
            Fact::Sessions => all.sessions = Some(self.sessions(leader.now())?),
            Fact::Quotas => all.quotas = Some(quotas::fullest_described(&leader.space).await?),
            Fact::Activity => {
                all.activity = Some(overview::overview(&leader.activity, &leader.minions).await?)
            }
            Fact::Users => all.users = Some(overview::users(&leader.activity, &leader.minions)?),
            Fact::LockWaits => all.lock_waits = Some(self.lock_waits().await?),
            Fact::Events => {
                let before = wanted.events_before.unwrap_or(u64::MAX);
                all.events = Some(events(&leader.reader.view_tables(), before, EVENTS_MAX)?);
            }
            Fact::Charts => {
                let query = wanted.charts.unwrap_or_default();
                all.charts = Some(leader.host.metrics.charts.lock().select(query));
            }
        }
        Ok(())
    }

    async fn lock_waits(&self) -> Result<Vec<LockWait>, FsError> {
        let waits = inquiry::waits(&self.leader.sessions).await?;
        let inodes = waits.iter().map(|(inode, _)| *inode).collect();
        let mut paths =
            BTreeMap::from_iter(paths::of_within(&self.leader, inodes, paths::SEARCH_MAX).await?);
        let named = |(inode, wait)| LockWait {
            path: paths::shown(paths.remove(&inode)),
            ..wait
        };
        Ok(waits.into_iter().map(named).collect())
    }
}
