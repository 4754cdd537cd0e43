//! The master's RPC service for minions: registration, heartbeats, block reports and standby
//! copies.

use crate::{
    cluster::{Admission, Rejection, limits},
    engine::{
        command::{Act, Outcome, ReplicaNews},
        leader::{Leader, unexpected},
        reader::{BlockRow, BlockState, Holes, ReplicaHealth},
    },
    repair::{FollowUp, Remedy, missing, remedy},
    service::standby,
};
use dfs_proto::{
    block::ReplicaState,
    error::FsError,
    id::{BlockId, MinionId},
    log::{StandbyReply, StandbyRequest},
    minion::{Finished, Heartbeat, HeartbeatAnswer, Registered, Registration, Report, Task},
    service::Control,
};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tarpc::context::Context;

/// Rows compared with a report at a time.
const PAGE: usize = 1024;

pub(super) type News = Vec<(BlockId, MinionId, ReplicaNews)>;

/// The service that minions call.
#[derive(Clone)]
pub struct ControlService {
    /// The leader's state.
    pub leader: Arc<Leader>,
    /// Each minion's report cursor: the next page number and the last block listed.
    pub reports: Arc<Mutex<HashMap<MinionId, (u32, BlockId)>>>,
    admission: Arc<Mutex<Admission>>,
}

impl ControlService {
    /// The service of this leader.
    pub fn of(leader: Arc<Leader>) -> ControlService {
        ControlService {
            leader,
            reports: Arc::default(),
            admission: Arc::default(),
        }
    }

    /// The service for a new link.
    pub fn for_link(&self) -> ControlService {
        ControlService {
            admission: Arc::default(),
            ..self.clone()
        }
    }

    /// Rejects cloned minions and unmounted disks.
    fn admit(&self, new: &Registration, accept_new_disks: bool) -> Result<(), FsError> {
        let roster = self.leader.roster.lock();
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

    pub(super) async fn log_news(&self, news: News) -> Result<(), FsError> {
        if news.is_empty() {
            return Ok(());
        }
        self.leader.act(Act::Replicas(news)).await.map(drop)
    }

    /// Processes an order's result. A failure is logged, and the next scan of the block reissues
    /// the order.
    fn finish(&self, minion: MinionId, finished: &Finished, news: &mut News) {
        let leader = &self.leader;
        let Some((task, follow_up)) = leader.jobs.lock().finish(minion, finished, leader.now())
        else {
            return;
        };
        let block = finished.block;
        let mut log = |change| news.push((block, minion, change));
        match follow_up {
            FollowUp::Log(change) => {
                if matches!(task, Task::Drop { .. } | Task::Copy { .. }) {
                    leader.replicas.damaged.lock().remove(&(block, minion));
                }
                log(change);
            }
            FollowUp::Unsealed { ordered, found } if ordered > 0 && self.may_be_the_best(block) => {
                // Possibly no replica reaches the sealed length. Record this one, even if it is
                // missing.
                leader.jobs.lock().record_length(block, minion, found);
            }
            FollowUp::Unsealed { found: Some(_), .. } => log(ReplicaNews::Worthless),
            FollowUp::Unsealed { found: None, .. } => log(ReplicaNews::Lost),
            // A pending seal blocks re-replication.
            FollowUp::Stuck if self.is_replaceable(block, minion) => log(ReplicaNews::Worthless),
            FollowUp::Stuck | FollowUp::Nothing => {}
        }
        match &finished.outcome {
            Ok(Some(state)) if state.damaged && self.is_listed(block, minion) => {
                leader.replicas.note_damaged(block, minion);
            }
            Ok(_) => {}
            Err(why) => tracing::warn!(%block, %minion, task = task.name(), "order failed: {why}"),
        }
    }

    /// Whether the block's row lists the minion. No repair clears the damage of an unlisted replica.
    fn is_listed(&self, block: BlockId, minion: MinionId) -> bool {
        let row = self.leader.reader.block(block).ok().flatten();
        row.is_some_and(|row| row.replicas.iter().any(|(of, _)| *of == minion))
    }

    /// Whether another live minion holds a whole replica.
    fn is_replaceable(&self, block: BlockId, minion: MinionId) -> bool {
        let row = self.leader.reader.block(block).ok().flatten();
        let roster = self.leader.roster.lock();
        let mut replicas = row.iter().flat_map(|row| &row.replicas);
        replicas.any(|(of, health)| {
            *of != minion && *health == ReplicaHealth::Whole && roster.is_alive(*of)
        })
    }

    /// Whether no replica is whole, so that measured lengths may decide the block's length. An
    /// unreadable row counts as a missing block: replica news changes neither.
    fn may_be_the_best(&self, block: BlockId) -> bool {
        let row = self.leader.reader.block(block).ok().flatten();
        row.is_some_and(|row| !row.is_kept())
    }

    pub(super) fn act_on(
        &self,
        minion: MinionId,
        block: BlockId,
        remedy: Remedy,
        news: &mut News,
    ) -> Result<(), FsError> {
        match remedy {
            Remedy::Nothing => {}
            Remedy::Spare => self.leader.replicas.spare(block, minion),
            Remedy::Record(what) => news.push((block, minion, what)),
            Remedy::Order(task) => {
                let mut jobs = self.leader.jobs.lock();
                // The minion deletes an unfinished copy itself, and a finished one is compared on
                // completion.
                let is_copied = jobs.orders.copies(minion, block);
                let goes = !is_copied || !matches!(task, Task::Drop { .. });
                if goes {
                    jobs.orders.issue_or_have_reported(minion, block, task);
                }
            }
            Remedy::End => {
                self.leader.ending.lock().insert(block);
            }
            Remedy::Punch => {
                // The ticks order a pending punch after the readers' grace period.
                let holes = self.leader.reader.holes(block)?;
                let due = !self.leader.reader.has_pending_punch(block)?;
                let mut jobs = self.leader.jobs.lock();
                // A running copy is compared on completion.
                let due = due && !jobs.orders.copies(minion, block);
                if let Some(Holes { count, ranges }) = holes.filter(|_| due) {
                    jobs.orders.issue_or_have_reported(
                        minion,
                        block,
                        Task::Punch { count, ranges },
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn compare(
        &self,
        minion: MinionId,
        replicas: &[ReplicaState],
        news: &mut News,
    ) -> Result<(), FsError> {
        for held in replicas {
            let row = self.leader.reader.block(held.block)?;
            // Invented replicas must not fill the bounded list of damage (T11).
            let mut holders = row.iter().flat_map(|row| &row.replicas);
            if held.damaged && holders.any(|(of, _)| *of == minion) {
                self.leader.replicas.note_damaged(held.block, minion);
            }
            let goes = row
                .as_ref()
                .is_none_or(|row| row.state == BlockState::Collecting);
            let may_be_lost = row.is_none() && self.leader.may_be_lost(held.block);
            // Never drop a block that a file references, regardless of its row.
            if may_be_lost || goes && self.leader.reader.is_used(held.block)? {
                self.leader.replicas.spare(held.block, minion);
                continue;
            }
            let remedy = remedy(minion, held, row.as_ref());
            if let (Some(row), Remedy::Order(Task::Drop { .. })) = (&row, &remedy)
                && !goes
                && !self.leader.is_whole_beside(held.block, row, minion)
            {
                // Even a bad replica may be the last one.
                continue;
            }
            self.act_on(minion, held.block, remedy, news)?;
        }
        Ok(())
    }

    /// Compares finished copies with the tables: the block may have been punched or become garbage
    /// meanwhile.
    async fn compare_copied(&self, minion: MinionId, finished: &[Finished]) -> Result<(), FsError> {
        let copied = finished
            .iter()
            .filter_map(|one| *one.outcome.as_ref().ok()?);
        let sealed: Vec<ReplicaState> = copied.filter(|state| state.sealed).collect();
        let mut news = Vec::new();
        self.compare(minion, &sealed, &mut news)?;
        self.log_news(news).await
    }

    /// Finds blocks in `(from, to]` that the minion should hold but did not report.
    async fn find_missing(
        &self,
        minion: MinionId,
        from: BlockId,
        to: BlockId,
        named: &[ReplicaState],
        news: &mut News,
    ) -> Result<(), FsError> {
        let mut after = from;
        loop {
            let page = self.leader.reader.blocks(after, PAGE)?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            after = *last;
            let unnamed = |(block, _): &&(BlockId, BlockRow)| {
                *block <= to
                    && named
                        .binary_search_by_key(block, |held| held.block)
                        .is_err()
            };
            for (block, row) in page.iter().filter(unnamed) {
                if row.state == BlockState::Collecting && self.leader.reader.is_used(*block)? {
                    continue;
                }
                self.act_on(minion, *block, missing(minion, row), news)?;
            }
            if news.len() >= PAGE {
                // Log in batches: a whole disk may be gone, and one large command would block the
                // applier.
                self.log_news(std::mem::take(news)).await?;
            }
            if after >= to {
                return Ok(());
            }
            tokio::task::yield_now().await;
        }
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
        {
            let mut roster = leader.roster.lock();
            roster.register(minion, registration, incarnation, leader.now());
            if let Some(member) = roster.current(minion, incarnation) {
                member.link = Some(self.admission.lock().link());
            }
        }
        leader.jobs.lock().orders.spare(minion);
        self.reports.lock().remove(&minion);
        tracing::info!(%minion, host, incarnation, "minion registered");
        leader.replicas.survey.lock().restart();
        leader.broadcast_roster();
        let filesystem = ours;
        Ok(Registered {
            filesystem,
            minion,
            heartbeat_interval_ms: u32::try_from(leader.host.timeouts.heartbeat.as_millis())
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
        let volumes = volumes.into_iter().collect();
        leader.withhold_own_space(&mut disks, &volumes);
        let heard = {
            let mut roster = leader.roster.lock();
            if let Some(member) = roster.current(minion, incarnation) {
                member.scrub_late_ms = scrub_late_ms;
                member.volumes = volumes;
            }
            roster.heartbeat(minion, incarnation, disks, leader.now())
        };
        if heard.ok_or(FsError::UnknownMinion(minion))? {
            tracing::info!(%minion, "minion is back");
            leader.broadcast_roster();
        }
        if let Some(report) = activity {
            leader.activity.note_minion(minion, report, leader.now());
        }
        let mut news = Vec::new();
        for finished in &finished {
            self.finish(minion, finished, &mut news);
        }
        self.compare(minion, &changed, &mut news)?;
        news.extend(
            lost.into_iter()
                .map(|block| (block, minion, ReplicaNews::Lost)),
        );
        self.log_news(news).await?;
        self.compare_copied(minion, &finished).await?;
        let orders = leader.jobs.lock().orders.for_minion(minion);
        let fenced = leader.replicas.unsettled.lock().fenced.clone();
        let report = leader
            .roster
            .lock()
            .get(minion)
            .is_some_and(|m| m.report_wanted);
        let report = report || leader.jobs.lock().orders.wants_report(minion);
        Ok(HeartbeatAnswer {
            orders,
            fenced,
            report,
            access: None,
        })
    }

    async fn keep(self, _: Context, keep: StandbyRequest) -> Result<StandbyReply, FsError> {
        standby::keep(&self.leader, keep, standby::Proof::Claim).await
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
        let now = leader.now();
        if !leader.roster.lock().reports(minion, incarnation, now) {
            return Err(FsError::UnknownMinion(minion));
        }
        if page == 0 {
            leader.jobs.lock().orders.is_reporting(minion);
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
        self.compare(minion, &replicas, &mut news)?;
        self.find_missing(minion, from, to, &replicas, &mut news)
            .await?;
        self.log_news(news).await?;
        if last {
            self.reports.lock().remove(&minion);
            if let Some(member) = leader.roster.lock().current(minion, incarnation) {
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
