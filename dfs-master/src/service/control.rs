//! The master's RPC service for minions: registration, heartbeats, block reports and standby
//! copies.

use crate::{
    leader::Leader,
    leader_base::unexpected,
    minions::{Admission, Rejection, limits},
    repair::{advance_copies, block_sources, cold},
    standby::{Proof, stream},
};
use dfs_meta::command::{Act, Outcome, ReplicaNews};
use dfs_proto::{
    block::ReplicaState,
    cold::{StripeNews, StripePlan},
    error::FsError,
    id::{BlockId, DiskId, MinionId},
    log::{StandbyReply, StandbyRequest},
    minion::{
        BlockSources, Description, Finished, Heartbeat, HeartbeatAnswer, Observation, Registered,
        Registration, Report,
    },
    service::Control,
    time::Timestamp,
};
use parking_lot::Mutex;
use std::net::{IpAddr, SocketAddr};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tarpc::context::Context;

/// The service that minions call.
#[derive(Clone)]
pub struct ControlService {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// Each minion's report cursor: the next page number and the last block listed.
    pub reports: Arc<Mutex<HashMap<MinionId, (u32, BlockId)>>>,
    admission: Arc<Mutex<Admission>>,
    /// The caller's IP address.
    pub(crate) from: Option<IpAddr>,
}

impl ControlService {
    /// The service of this leader.
    pub fn of(leader: Arc<Leader>) -> ControlService {
        ControlService {
            leader,
            reports: Arc::default(),
            from: None,
            admission: Arc::default(),
        }
    }

    /// The service for a new link.
    pub fn for_link(&self, from: &str) -> ControlService {
        ControlService {
            admission: Arc::default(),
            from: from
                .parse()
                .ok()
                .map(|at: SocketAddr| at.ip().to_canonical()),
            ..self.clone()
        }
    }

    /// Has the writers seal these blocks of the minion soon.
    fn end_blocks(&self, minion: MinionId, open: Vec<BlockId>) -> Result<(), FsError> {
        for block in open {
            let row = self.leader.reader.block(block)?;
            let mut holders = row.iter().flat_map(|row| &row.replicas);
            if holders.any(|(of, _)| *of == minion) {
                self.leader.repair.ending.lock().insert(block);
            }
        }
        Ok(())
    }

    /// Acts on finished orders and changed replicas. A finished copy makes room for the next one at once.
    async fn take_news(
        &self,
        minion: MinionId,
        finished: &[Finished],
        changed: &[ReplicaState],
        lost: Vec<BlockId>,
    ) -> Result<(), FsError> {
        let (repair, mut news) = (&self.leader.repair, Vec::new());
        for finished in finished {
            repair.finish(minion, finished, &mut news);
        }
        let has_copied = news
            .iter()
            .any(|(.., news)| matches!(news, ReplicaNews::Copied { .. }));
        repair.compare(minion, changed, &mut news)?;
        news.extend(
            lost.into_iter()
                .map(|block| (block, minion, ReplicaNews::Lost)),
        );
        repair.log_news(news).await?;
        repair.compare_copied(minion, finished).await?;
        if has_copied {
            // The next tick repeats the step, and reports a failure.
            let _ = advance_copies(repair).await;
        }
        Ok(())
    }

    /// Rejects outdated and cloned minions, and unmounted disks.
    fn admit(&self, new: &Registration, accept_new_disks: bool) -> Result<(), FsError> {
        if dfs_host::version::is_too_old(&new.build) {
            return Err(FsError::Invalid(format!(
                "this minion {}",
                dfs_proto::wire::too_old()
            )));
        }
        let roster = self.leader.minions.roster.lock();
        let checked = self.admission.lock().check(&roster, new, accept_new_disks);
        drop(roster);
        checked.map_err(|why| match why {
            Rejection::Undecided(..) => FsError::Unavailable(why.to_string()),
            Rejection::Unmounted(..) => FsError::Invalid(why.to_string()),
            Rejection::Cloned(..) => {
                tracing::warn!(host = new.host, "registration rejected: {why}");
                FsError::Invalid(why.to_string())
            }
        })
    }
}

impl Control for ControlService {
    async fn register(
        self,
        _: Context,
        mut registration: Registration,
        accept_new_disks: bool,
    ) -> Result<Registered, FsError> {
        let leader = &self.leader;
        let ours = leader.host.filesystem;
        if let Some(theirs) = registration.filesystem.filter(|theirs| *theirs != ours) {
            return Err(FsError::WrongFilesystem { ours, theirs });
        }
        limits::registration(&mut registration)?;
        self.admit(&registration, accept_new_disks)?;
        let stated = registration.addresses.first().cloned().unwrap_or_default();
        let moved = registration
            .minion
            .and_then(|minion| leader.machines().moved.remove(&minion));
        if let Some(((was, working), first)) = moved.zip(registration.addresses.first_mut())
            && was == stated
        {
            *first = working;
        }
        let outcome = leader
            .act(Act::RegisterMinion(registration.clone()))
            .await?;
        let Outcome::Registered {
            minion,
            incarnation,
        } = outcome
        else {
            return Err(unexpected(&outcome));
        };
        let host = registration.host.clone();
        let wanted = leader.minions.copies(None).wanted;
        {
            let mut roster = leader.minions.roster.lock();
            roster.register(minion, registration, incarnation, leader.now());
            if let Some(member) = roster.current(minion, incarnation) {
                member.link = Some(self.admission.lock().link());
                member.origin = (stated, self.from);
            }
        }
        self.reports.lock().remove(&minion);
        tracing::info!(%minion, host, incarnation, "minion registered");
        leader.repair.start_over(minion);
        if leader.minions.copies(None).wanted > wanted && leader.reader.totals()?.blocks > 0 {
            leader.repair.replicas.survey.lock().outdate();
        }
        leader.minions.broadcast_roster();
        let filesystem = ours;
        Ok(Registered {
            filesystem,
            minion,
            heartbeat_interval_ms: u32::try_from(leader.host.settings.beat_every.as_millis())
                .unwrap_or(u32::MAX),
            incarnation,
            access: None,
        })
    }

    async fn heartbeat(
        self,
        _: Context,
        mut heartbeat: Heartbeat,
    ) -> Result<HeartbeatAnswer, FsError> {
        limits::heartbeat(&mut heartbeat)?;
        let leader = &self.leader;
        let Heartbeat {
            minion,
            incarnation,
            mut disks,
            scrub_late_ms,
            volumes,
            finished,
            changed,
            lost,
            revocations: _,
            activity,
        } = heartbeat;
        let named = finished
            .iter()
            .map(|one| one.block)
            .chain(changed.iter().map(|held| held.block));
        leader
            .repair
            .preload(named.chain(lost.iter().copied()).collect())
            .await;
        let volumes = volumes.into_iter().collect();
        leader.space.withhold_own_space(&mut disks, &volumes);
        let heard = {
            let is_reporting = self.reports.lock().contains_key(&minion);
            let mut roster = leader.minions.roster.lock();
            if let Some(member) = roster.current(minion, incarnation) {
                // The earlier heartbeats' losses are logged, or this one repeats them.
                member.owes_losses = !lost.is_empty() || is_reporting || member.report_wanted;
                member.scrub_late_ms = scrub_late_ms;
                member.volumes = volumes;
                // A minion with new certificates continues on another link.
                member.link = Some(self.admission.lock().link());
            }
            roster.heartbeat(minion, incarnation, disks, leader.now())
        };
        if heard.ok_or(FsError::UnknownMinion(minion))? {
            tracing::info!(%minion, "minion is back");
            leader.minions.broadcast_roster();
        }
        if let Some(report) = activity {
            leader.activity.note_minion(minion, report, leader.now());
        }
        self.take_news(minion, &finished, &changed, lost).await?;
        let orders = self.leader.repair.jobs.lock().orders.for_minion(minion);
        let fenced = leader.repair.replicas.unsettled.lock().fenced.clone();
        let report = leader
            .minions
            .roster
            .lock()
            .get(minion)
            .is_some_and(|m| m.report_wanted);
        let report = report || leader.repair.jobs.lock().orders.wants_report(minion);
        Ok(HeartbeatAnswer {
            orders,
            fenced,
            report,
            access: None,
        })
    }

    async fn describe(self, _: Context, description: Description) -> Result<(), FsError> {
        limits::description(&description)?;
        let (leader, minion) = (&self.leader, description.minion);
        {
            let mut roster = leader.minions.roster.lock();
            let member = roster.current(minion, description.incarnation);
            let member = member.ok_or(FsError::UnknownMinion(minion))?;
            let registered = leader.now().saturating_sub(member.since);
            member.age = Some(Duration::from_millis(description.up_ms).saturating_sub(registered));
            member.disk_drains = description.drains.into_iter().collect();
        }
        self.end_blocks(minion, description.open)
    }

    async fn observe(self, _: Context, observation: Observation) -> Result<(), FsError> {
        limits::observation(&observation)?;
        let (leader, minion) = (&self.leader, observation.minion);
        {
            let mut roster = leader.minions.roster.lock();
            let member = roster.current(minion, observation.incarnation);
            member.ok_or(FsError::UnknownMinion(minion))?.disk_notes =
                observation.disks.into_iter().collect();
        }
        leader
            .repair
            .cold
            .lock()
            .note_reads(observation.read, leader.now());
        self.end_blocks(minion, observation.open)
    }

    async fn scrubbed(
        self,
        _: Context,
        minion: MinionId,
        disks: Vec<(DiskId, Timestamp)>,
    ) -> Result<(), FsError> {
        limits::disk_count(disks.len())?;
        self.leader.minions.roster.lock().note_scrubs(minion, disks);
        Ok(())
    }

    async fn stripe(
        self,
        _: Context,
        minion: MinionId,
        subject: BlockId,
    ) -> Result<Option<StripePlan>, FsError> {
        self.leader.repair.preload(vec![subject]).await;
        cold::requests::plan(&self.leader.repair, minion, subject)
    }

    async fn block_sources(
        self,
        _: Context,
        minion: MinionId,
        block: BlockId,
    ) -> Result<Option<BlockSources>, FsError> {
        self.leader.repair.preload(vec![block]).await;
        block_sources(&self.leader.repair, minion, block)
    }

    async fn stripe_news(
        self,
        _: Context,
        minion: MinionId,
        news: StripeNews,
    ) -> Result<(), FsError> {
        cold::note_news(&self.leader.repair, minion, news).await
    }

    async fn keep(self, _: Context, keep: StandbyRequest) -> Result<StandbyReply, FsError> {
        stream::keep(&self.leader.standby, keep, Proof::Claim).await
    }

    async fn report(self, _: Context, report: Report) -> Result<(), FsError> {
        limits::report(&report)?;
        let Report {
            minion,
            incarnation,
            page,
            last,
            mut replicas,
        } = report;
        let leader = &self.leader;
        leader
            .repair
            .preload(replicas.iter().map(|held| held.block).collect())
            .await;
        let now = leader.now();
        if !leader
            .minions
            .roster
            .lock()
            .reports(minion, incarnation, now)
        {
            return Err(FsError::UnknownMinion(minion));
        }
        if page == 0 {
            leader.repair.jobs.lock().orders.is_reporting(minion);
        }
        replicas.sort_unstable_by_key(|held| held.block);
        let from = match page {
            0 => BlockId(0),
            _ => match self.reports.lock().get(&minion) {
                Some((next, after)) if *next == page => *after,
                _ => {
                    let why = format!("page {page} of the report does not follow the last one");
                    return Err(FsError::Invalid(why));
                }
            },
        };
        let named_to = replicas.last().map_or(from, |held| held.block);
        let to = if last { BlockId(u64::MAX) } else { named_to };
        let mut news = Vec::new();
        // Orders may depend only on synced log entries.
        leader.settled().await?;
        leader.repair.compare(minion, &replicas, &mut news)?;
        leader
            .repair
            .find_missing(minion, from, to, &replicas, &mut news)
            .await?;
        let has_lost = news.iter().any(|(.., news)| *news == ReplicaNews::Lost);
        leader.repair.log_news(news).await?;
        if has_lost {
            leader.repair.replicas.survey.lock().outdate();
        }
        if last {
            self.reports.lock().remove(&minion);
            if let Some(member) = leader.minions.roster.lock().current(minion, incarnation) {
                member.report_wanted = false;
            }
        } else {
            self.reports
                .lock()
                .insert(minion, (page.wrapping_add(1), named_to));
        }
        Ok(())
    }
}
