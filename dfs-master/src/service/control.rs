//! The master's RPC service for minions: registration, heartbeats, block reports and standby
//! copies.

use crate::{
    cluster::{Admission, Rejection},
    engine::{
        command::{Act, Outcome, ReplicaNews},
        leader::{Leader, unexpected},
        reader::{BlockRow, BlockState, Holes, ReplicaHealth},
    },
    repair::{Remedy, missing, remedy},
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

/// Consecutive failed seals after which a replica is stuck. Each takes a minute on a hung disk.
const SEALS_MAX: u32 = 3;
/// Maximum replicas whose failed seals are counted.
const SEALS_KNOWN_MAX: usize = 65_536;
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
    /// The number of failed seals of each replica.
    pub seals: Arc<Mutex<HashMap<(BlockId, MinionId), u32>>>,
    admission: Arc<Mutex<Admission>>,
}

impl ControlService {
    /// The service of this leader.
    pub fn of(leader: Arc<Leader>) -> ControlService {
        ControlService {
            leader,
            reports: Arc::default(),
            seals: Arc::default(),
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
        let Some(order) = self.leader.order_queue.lock().finish(minion, finished) else {
            return;
        };
        let block = order.block;
        let state = match &finished.outcome {
            Ok(state) => state,
            Err(why) => {
                self.leader.compactions.lock().fail(block);
                let now = self.leader.now();
                self.leader.replications.lock().fail(block, minion, now);
                tracing::warn!(%block, %minion, task = order.task.name(), "order failed: {why}");
                if matches!(order.task, Task::Seal { .. }) && self.is_stuck(block, minion) {
                    news.push((block, minion, ReplicaNews::Worthless));
                }
                return;
            }
        };
        match (&order.task, state) {
            (Task::Seal { length }, Some(state)) if state.sealed && state.length == *length => {
                let length = *length;
                self.seals.lock().remove(&(block, minion));
                // One replica is whole, so the lengths of shorter ones no longer matter.
                self.leader.measures.lock().forget(block);
                news.push((block, minion, ReplicaNews::Sealed { length }));
            }
            (Task::Seal { length: 1.. }, state) if self.may_be_the_best(block) => {
                // Possibly no replica reaches the sealed length. Record this one, even if it is
                // missing.
                let length = state.as_ref().map(|state| state.length);
                self.leader.measures.lock().tell(block, minion, length);
            }
            (Task::Seal { .. }, Some(_)) => news.push((block, minion, ReplicaNews::Worthless)),
            (Task::Seal { .. }, None) => news.push((block, minion, ReplicaNews::Lost)),
            (Task::Measure, state) => {
                let length = state.as_ref().map(|state| state.length);
                self.leader.measures.lock().tell(block, minion, length);
            }
            (Task::Drop { placement }, _) => {
                let placement = *placement;
                self.leader.replicas.damaged.lock().remove(&(block, minion));
                self.leader.punches.lock().forget(block);
                self.leader.replications.lock().dropped(block, minion);
                news.push((block, minion, ReplicaNews::Dropped { placement }));
            }
            (Task::Compaction { .. }, state) => {
                let length = state.as_ref().map_or(0, |state| state.length);
                self.leader.compactions.lock().copied(block, length);
            }
            (Task::Copy { length, .. }, Some(state))
                if state.sealed && state.length == *length && !state.damaged =>
            {
                let length = *length;
                self.leader.replicas.damaged.lock().remove(&(block, minion));
                let now = self.leader.now();
                self.leader
                    .replications
                    .lock()
                    .end(block, minion, length, now);
                news.push((block, minion, ReplicaNews::Copied { length }));
            }
            (Task::Copy { .. }, _) => {
                let now = self.leader.now();
                self.leader.replications.lock().fail(block, minion, now);
            }
            (Task::Punch { count, .. }, _) => {
                let mut punches = self.leader.punches.lock();
                punches.carried_out(block, minion, *count);
            }
        }
        if let Some(state) = state.as_ref().filter(|state| state.damaged) {
            self.leader.replicas.note_damaged(state.block, minion);
        }
    }

    /// Counts a failed seal. Returns whether the replica keeps failing while a live minion holds a
    /// whole one. A pending seal blocks re-replication.
    fn is_stuck(&self, block: BlockId, minion: MinionId) -> bool {
        let mut seals = self.seals.lock();
        if seals.len() > SEALS_KNOWN_MAX {
            seals.clear();
        }
        let failed = seals.entry((block, minion)).or_default();
        *failed += 1;
        if *failed < SEALS_MAX {
            return false;
        }
        seals.remove(&(block, minion));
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
                let mut order_queue = self.leader.order_queue.lock();
                // The minion deletes an unfinished copy itself, and a finished one is compared on
                // completion.
                let is_copied = order_queue.copies(minion, block);
                let goes = !is_copied || !matches!(task, Task::Drop { .. });
                if goes {
                    order_queue.issue_or_have_reported(minion, block, task);
                }
            }
            Remedy::End => {
                self.leader.ending.lock().insert(block);
            }
            Remedy::Punch => {
                // The ticks order a pending punch after the readers' grace period.
                let holes = self.leader.reader.holes(block)?;
                let due = !self.leader.reader.has_pending_punch(block)?;
                let mut order_queue = self.leader.order_queue.lock();
                // A running copy is compared on completion.
                let due = due && !order_queue.copies(minion, block);
                if let Some(Holes { count, ranges }) = holes.filter(|_| due) {
                    order_queue.issue_or_have_reported(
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
            if held.damaged {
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
        registration: Registration,
        accept_new_disks: bool,
    ) -> Result<Registered, FsError> {
        let leader = &self.leader;
        let ours = leader.host.filesystem;
        if let Some(theirs) = registration.filesystem.filter(|theirs| *theirs != ours) {
            return Err(FsError::WrongFilesystem { ours, theirs });
        }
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
        leader.order_queue.lock().spare(minion);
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
        })
    }

    async fn heartbeat(self, _: Context, heartbeat: Heartbeat) -> Result<HeartbeatAnswer, FsError> {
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
        let orders = leader.order_queue.lock().for_minion(minion);
        let fenced = leader.replicas.unsettled.lock().fenced.clone();
        let report = leader
            .roster
            .lock()
            .get(minion)
            .is_some_and(|m| m.report_wanted);
        let report = report || leader.order_queue.lock().wants_report(minion);
        Ok(HeartbeatAnswer {
            orders,
            fenced,
            report,
        })
    }

    async fn keep(self, _: Context, keep: StandbyRequest) -> Result<StandbyReply, FsError> {
        standby::keep(&self.leader, keep).await
    }

    async fn report(self, _: Context, report: Report) -> Result<(), FsError> {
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
            leader.order_queue.lock().is_reporting(minion);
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
            self.reports.lock().insert(minion, (page + 1, named_to));
        }
        Ok(())
    }
}
