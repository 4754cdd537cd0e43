//! Assembles the status and the [`Facts`] from the state of all features. Other masters fetch the leader's,
//! so that all pages and metrics agree.

use super::alarms::{Health, alarms, of_speeds};
use crate::{
    activity,
    leader::Leader,
    leader_base::paths,
    machines::{self, duties, mounts, trials},
    members::Member,
    repair::{Replicated, cold, policies},
    sessions::inquiry,
    snapshots::{offsite, pins, requests},
    space::quotas,
    volumes,
};
use dfs_host::report::{disk_drain_note, minion_drain_note, reach_alarm};
use dfs_meta::machines::events;
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::{InodeId, SessionId},
    log::StandbyStatus,
    minion::Liveness,
    service::{
        AdminClient, Alarm, Condition, DrainStatus, Fact, Facts, LockWait, MinionStatus,
        RepairProgress, SessionStatus, Status, Wanted,
    },
    wire::{Client, Greeting, ServiceKind, dial_as, within},
};
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::runtime::Handle;

/// Maximum sessions listed in the status.
const SESSIONS_MAX: usize = 1000;
/// Maximum open inodes counted per session.
const OPENS_MAX: usize = 100_000;

/// The service that the `dfs` command calls.
#[derive(Clone)]
pub struct AdminService {
    /// The leader's state.
    pub leader: Arc<Leader>,
}

fn repairs(leader: &Leader) -> RepairProgress {
    let now = leader.now();
    let lacking = leader
        .repair
        .replicas
        .survey
        .lock()
        .last()
        .map(|tally| tally.under_replicated.iter().skip(1).sum());
    let jobs = leader.repair.jobs.lock();
    let (wanting, moving, under_way) = jobs.copy_counts();
    // The backlog holds only the first blocks of a large repair.
    let left = match wanting {
        0 => moving as u64,
        _ if jobs.is_backlog_large() => lacking.unwrap_or(0).max(wanting as u64),
        _ => wanting as u64,
    };
    let Replicated {
        copies,
        bytes,
        failures,
    } = jobs.replicated;
    RepairProgress {
        wanting: wanting as u64,
        moving: moving as u64,
        under_way: under_way as u64,
        copies,
        bytes,
        failures,
        bytes_per_s: jobs.rate.bytes(now),
        left_ms: jobs.rate.left(left, now).map(millis),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl AdminService {
    fn minions(&self, now: Duration) -> Vec<MinionStatus> {
        let replicas = {
            let survey = self.leader.repair.replicas.survey.lock();
            survey
                .last()
                .map(|tally| tally.replicas.clone())
                .unwrap_or_default()
        };
        let roster = self.leader.minions.roster.lock();
        let status = roster.iter().map(|(minion, member)| MinionStatus {
            minion,
            host: member.registration.host.clone(),
            rack: member.registration.rack.clone(),
            addresses: member.registration.addresses.clone(),
            liveness: member.liveness,
            confirmed: member.heartbeats > 0,
            heartbeat_age_ms: millis(now.saturating_sub(member.heard)),
            up_ms: millis(now.saturating_sub(member.since)),
            disks: member.disks.clone(),
            scrub_late_ms: member.scrub_late_ms,
            replicas: replicas.get(&minion).copied().unwrap_or(0),
            drains: member.drains,
            build: member.registration.build.clone(),
        });
        status.collect()
    }

    pub(super) fn sessions(&self, now: Duration) -> Result<Vec<SessionStatus>, FsError> {
        let rows = self.leader.reader.sessions(SessionId(0), SESSIONS_MAX)?;
        let mut sessions = Vec::with_capacity(rows.len());
        for (session, row) in rows.into_iter().filter(|(_, row)| !row.ended) {
            let silence = self.leader.sessions.table.lock().silence(session, now);
            let opens = self
                .leader
                .reader
                .opens(session, InodeId(0), OPENS_MAX)?
                .len();
            sessions.push(SessionStatus {
                session,
                host: row.host,
                purpose: row.purpose,
                renewed_age_ms: silence.map_or(u64::MAX, millis),
                open_inodes: opens as u64,
                calls: self.leader.host.metrics.calls.of(session),
            });
        }
        Ok(sessions)
    }

    /// The state of the cluster.
    pub fn report(&self) -> Result<Status, FsError> {
        Ok(Status {
            sessions: self.sessions(self.leader.now())?,
            ..self.overview()?
        })
    }

    /// The state of the cluster with its machines, mounts and notes.
    pub fn assess(&self, lists_sessions: bool) -> Result<Condition, FsError> {
        let leader = &self.leader;
        let status = match lists_sessions {
            true => self.report()?,
            false => self.overview()?,
        };
        let (mut fleet, mounts, drains) = (
            machines::fleet(leader)?,
            mounts::all(leader)?,
            self.drains(),
        );
        for one in &status.minions {
            fleet.notes.extend(minion_drain_note(
                &status,
                one,
                cold::requests::lacks_room_to_leave(&leader.repair),
            ));
            let own = drains.iter().filter(|drain| drain.minion == one.minion);
            let note =
                |drain: &DrainStatus| Some(disk_drain_note(one, &drain.path, drain.obstacle?));
            fleet.notes.extend(own.filter_map(note));
        }
        fleet
            .notes
            .extend(mounts::findings(leader, &fleet.machines).1);
        fleet
            .notes
            .extend(mounts.iter().filter_map(mounts::outdated));
        fleet.notes.extend(volumes::findings(leader)?.1);
        Ok(Condition {
            status,
            fleet,
            mounts,
            drains,
            named: leader.snapshots.named()?,
            offsite: leader.snapshots.pins()?.offsite,
            cold: Some(cold::requests::status(&leader.repair)?),
        })
    }

    fn drains(&self) -> Vec<DrainStatus> {
        let mut drains = Vec::new();
        for (minion, member) in self.leader.minions.roster.lock().iter() {
            for disk in &member.disks {
                drains.extend(
                    member
                        .disk_drains
                        .get(&disk.disk)
                        .map(|obstacle| DrainStatus {
                            minion,
                            path: disk.path.clone(),
                            obstacle: *obstacle,
                        }),
                );
            }
        }
        drains
    }

    /// The standby copies, and the number that is missing. A group needs none.
    fn standbys(&self, durable: u64, now: Duration) -> (Vec<StandbyStatus>, usize) {
        if self.leader.host.group.has_several_voters() {
            return (Vec::new(), 0);
        }
        let all = self.leader.standby.standby_candidates();
        let standbys = self.leader.standby.holders.lock();
        let missing = standbys.missing(all.len(), now);
        (standbys.status(&all, durable, now), missing)
    }

    fn alarms(&self, health: &Health<'_>) -> Result<Vec<Alarm>, FsError> {
        let leader = &self.leader;
        let mut all = leader.trust.alarms();
        all.extend(leader.member.alarms(&leader.trust));
        all.extend(trials::alarm(leader));
        all.extend(alarms(health));
        all.extend(leader.space.alarm());
        let reach = leader.reach.lock().clone();
        let notes = leader.minions.roster.lock().disk_notes();
        let present = health
            .minions
            .iter()
            .filter(|one| one.liveness == Liveness::Alive && !health.away.contains(&one.host));
        for one in present {
            all.extend(reach_alarm(&reach, "the leader", one));
            let load = leader.activity.minion(one.minion, leader.now());
            all.extend(of_speeds(
                one,
                &notes,
                load.map_or(0, |load| millis(load.waiting.longest)),
            ));
        }
        all.extend(cold::requests::alarms(&leader.repair));
        all.extend(leader.conflicts_alarm());
        all.extend(volumes::findings(leader)?.0);
        all.extend(requests::alarm(&leader.snapshots)?);
        all.extend(pins::alarm(&leader.snapshots, &leader.statfs(None)?)?);
        all.extend(offsite::alarms(&leader.snapshots)?);
        all.extend(mounts::findings(leader, health.machines).0);
        all.extend(duties::alarms(leader));
        Ok(machines::recovered::qualify(leader, all))
    }

    /// The copies that new files should get, and can get now. A policy of the root may lower both to two.
    fn usual_copies(&self) -> Result<(u32, Copies), FsError> {
        let leader = &self.leader;
        let wanted = leader.host.settings.copies.unwrap_or(3);
        let root = leader.reader.policy(InodeId::ROOT)?;
        Ok(
            match root.filter(|root| (2..wanted).contains(&root.wanted)) {
                Some(root) => (root.wanted, leader.minions.copies(Some(root))),
                None => (wanted, leader.minions.copies(None)),
            },
        )
    }

    /// The state of the cluster without the sessions, which are costly to list.
    pub fn overview(&self) -> Result<Status, FsError> {
        let leader = &self.leader;
        let now = leader.now();
        let (wanted, copies) = self.usual_copies()?;
        let (under_replicated, surveyed) = {
            let survey = leader.repair.replicas.survey.lock();
            let last = survey.last();
            (
                last.map(|tally| tally.under_replicated.clone())
                    .unwrap_or_default(),
                survey.is_current(),
            )
        };
        let surveyed = surveyed && !machines::recovered::may_hide_losses(leader);
        let minions = self.minions(now);
        let log = leader.host.group.progress();
        let (standby_copies, missing_standbys) = self.standbys(log.2, now);
        let damaged_replicas = leader.repair.count_damaged();
        let unwritable = policies::unwritable(&leader.repair)?;
        let mut waiting = leader.repair.replicas.unsettled.lock().waiting.clone();
        let away = leader.away();
        let is_any_missed = minions
            .iter()
            .any(|one| one.liveness != Liveness::Alive && !away.contains(&one.host));
        waiting.retain(|block| is_any_missed && leader.reader.is_used(*block).unwrap_or(true));
        let read_only = leader.space.reserve.lock().read_only();
        let reserve = leader.space.reserve.lock().held();
        let preserved = leader.standby.preserved.lock().iter().copied().collect();
        let health = Health {
            copies: (wanted, copies),
            minions: &minions,
            machines: &machines::list(leader)?,
            drains: &self.drains(),
            damaged_replicas,
            under_replicated: &under_replicated,
            waiting: waiting.len(),
            unreplayed: leader.sessions.unreplayed_hosts()?,
            read_only,
            is_group: leader.host.group.has_several_voters(),
            reserve,
            missing_standbys,
            is_standby_behind: leader.standby.is_behind(),
            unconfirmed: leader.standby.is_unconfirmed(),
            preserved,
            unwritable,
            away,
            checkpoint_failure: leader
                .reader
                .checkpoint_failure()
                .map(|why| why.to_string()),
        };
        Ok(Status {
            alarms: self.alarms(&health)?,
            filesystem: leader.host.filesystem,
            build: leader.host.build.clone(),
            up_ms: millis(now.saturating_sub(leader.since)),
            space: leader.statfs(None)?,
            copies: copies.wanted,
            copies_min: copies.least,
            sessions: Vec::new(),
            blocks: leader.reader.totals()?.blocks,
            under_replicated,
            repairs: repairs(leader),
            damaged_replicas,
            surveyed,
            log,
            minions,
            standby_copies,
            security: leader.trust.security(),
            page: leader.host.metrics.page.get().cloned(),
        })
    }
}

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
            Fact::IsCurrent => all.is_current = Some(()),
            Fact::Condition => {
                leader.minions.await_heartbeats().await;
                all.condition = Some(self.assess(false)?);
            }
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
                all.activity = Some(activity::overview(&leader.activity, &leader.minions).await?)
            }
            Fact::Users => all.users = Some(activity::users(&leader.activity, &leader.minions)?),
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

/// The timeout of the dial, and that of the call.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The condition, or `None` if no leader answers. Blocks a thread of the runtime's pool.
pub(crate) fn condition(
    member: &Member,
    leader: Option<&Arc<Leader>>,
) -> Option<Result<Condition, FsError>> {
    let asking = facts(member, leader.cloned(), Wanted::only(&[Fact::Condition]));
    let condition = Handle::current().block_on(asking)?.map(|all| all.condition);
    condition.transpose()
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
