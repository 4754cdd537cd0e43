//! What a leader does as time passes: judging minions, ending sessions, settling and reclaiming
//! blocks, surveying, checkpoints, watching its disk. Everything in bounded steps, once a tick.

mod awaited;
mod awake;
mod count;
mod replicate;
mod compaction;
mod space;
mod fragmentation;

pub use self::count::count_at_once;

use self::{awake::Awake, count::count};
use super::leader::{Leader, Unsettled};
use crate::{
    cluster::Candidate,
    engine::{
        command::{Act, Outcome, ReplicaNews},
        reader::{BlockRow, BlockState, ReplicaHealth, is_due},
    },
    lease::TERM,
    repair::{Settling, next},
};
use dfs_proto::{
    error::FsError,
    extent::BLOCK_BYTES_MAX,
    id::{BlockId, SessionId},
    minion::{Liveness, Task},
    session::Event,
    time::Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// Between two ticks.
pub const TICK: Duration = Duration::from_millis(500);
/// Between two checkpoints.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);
/// How long the bytes of a block that nothing names stay readable.
const GARBAGE_GRACE: Duration = Duration::from_secs(10);
/// An open block may have fewer copies than it should for so long, while there is a minion for one more: its
/// writer may have left out one that was slow, and will try it again.
const UNDER_REPLICATED_MAX: Duration = Duration::from_secs(20);
/// Rows looked at in one step.
const PAGE: usize = 1024;
/// Steps of one kind in one tick.
const STEPS_MAX: usize = 16;
const GARBAGE_BLOCKS_MAX: u32 = 512;
const GARBAGE_ROWS_MAX: u32 = 4096;

/// What ticks remember of each other.
#[derive(Debug, Default)]
pub struct Ticks {
    /// A tick may take long, on a slow disk, while everybody is heard.
    awake: Awake,
    checkpointed: Duration,
    /// Blocks of which nothing is known are left alone.
    spares: bool,
    told_to_seal: BTreeSet<BlockId>,
    settling: Round,
    /// Sessions that are open, and nobody watches over, and since when.
    unwatched: BTreeMap<SessionId, Duration>,
    /// Open blocks that could have more copies, and since when.
    under_replicated: BTreeMap<BlockId, Duration>,
    fragmentation: fragmentation::Round,
}

/// How far the blocks that are not settled have been gone over, and what was found so far. Where there are
/// very many it takes several ticks.
#[derive(Debug, Default)]
struct Round {
    after: Option<(SessionId, BlockId)>,
    /// Those that were to be ended when it began.
    ending: BTreeSet<BlockId>,
    found: Unsettled,
    soon: BTreeSet<(SessionId, BlockId)>,
    under_replicated: BTreeMap<BlockId, Duration>,
}

/// The parts of a tick that failed, and why.
pub type Failed = BTreeMap<&'static str, FsError>;

/// Ticks until `shutdown`.
pub async fn run(leader: Arc<Leader>, shutdown: CancellationToken) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ticks = Ticks::default();
    let _watching = ticks.awake.watch(&leader.clock);
    let ticking = async {
        let mut known = Failed::new();
        loop {
            interval.tick().await;
            let failed = ticks.tick(&leader).await;
            // Once for each reason.
            for (part, error) in failed
                .iter()
                .filter(|(part, error)| known.get(*part) != Some(*error))
            {
                tracing::warn!(
                    "a part of the master's housekeeping did not succeed, {part}: {error}"
                );
            }
            known = failed;
        }
    };
    shutdown.run_until_cancelled(ticking).await;
}

impl Ticks {
    /// One tick. A part that fails is tried again with the next; the others go on.
    pub async fn tick(&mut self, leader: &Leader) -> Failed {
        let now = leader.now();
        let unseen = self.awake.unseen(now);
        if !unseen.is_zero() {
            tracing::info!("the clock went on by {unseen:?} unseen: everyone gets a full term");
            leader.roster.lock().forgive(unseen, now);
            leader.session_table.lock().renew_all(now);
        }
        let mut failed = Failed::new();
        let mut note = |part, done: Result<(), FsError>| {
            if let Err(error) = done {
                failed.insert(part, error);
            }
        };
        note("the watch over its disk", space::watch_disk(leader));
        space::review_grants(leader, now);
        judge(leader, now);
        note("the choice of keepers", standbys(leader, now));
        self.grace_ends(leader);
        note("the end of sessions", expire(leader, now).await);
        let unwatched = self.end_unwatched(leader, now).await;
        note("the end of sessions that nobody watches over", unwatched);
        sweep_leases(leader, now);
        leader.wait_queues.lock().lapse(now);
        note("the end of blocks", self.settle(leader).await);
        note("reclaiming", collect_garbage(leader).await);
        note("counting", count(leader).await);
        note("rewriting", compaction::go_on(leader).await);
        note("the search for worn blocks", self.fragmentation.step(leader).await);
        note("the survey of blocks", survey(leader).await);
        note("healing", replicate::go_on(leader).await);
        if now.saturating_sub(self.checkpointed) >= CHECKPOINT_INTERVAL {
            self.checkpointed = now;
            let done = leader.group.checkpoint().await;
            let done = done.map_err(|error| FsError::Unavailable(error.to_string()));
            note("the checkpoint", done);
        }
        failed
    }

    /// When blocks of which nothing is known are not left alone any more, all minions say once more
    /// what they hold.
    fn grace_ends(&mut self, leader: &Leader) {
        let spared = leader.may_be_lost(BlockId(0));
        if std::mem::replace(&mut self.spares, spared) && !spared {
            let spared = std::mem::take(&mut *leader.spared.lock());
            if !spared.is_empty() {
                leader.roster.lock().want_reports();
            }
        }
    }

    /// Goes over the blocks that are not settled, and takes the next step with each.
    async fn settle(&mut self, leader: &Leader) -> Result<(), FsError> {
        let mut round = std::mem::take(&mut self.settling);
        if round.after.is_none() {
            round.ending = leader.ending.lock().clone();
        }
        let mut steps = Vec::new();
        let mut is_over = false;
        for _ in 0..STEPS_MAX {
            let after = round.after.unwrap_or((SessionId(0), BlockId(0)));
            let page = leader.reader.unsettled(after, PAGE)?;
            let Some(last) = page.last() else {
                is_over = true;
                break;
            };
            round.after = Some(*last);
            for (session, block) in page {
                let row = leader.reader.block(block)?;
                let Some(row) = row.filter(|row| row.session == session) else {
                    continue;
                };
                let gone = !leader.session_table.lock().is_open(session)
                    && !leader.compactions.lock().is_written(block);
                if gone && row.state == BlockState::Open {
                    round.found.waiting.push(block);
                    round.found.fenced.push(session);
                } else if row.state == BlockState::Open
                    && (self.is_under_replicated(leader, block, &row, &mut round.under_replicated)
                        || round.ending.contains(&block)
                        || space::needs_seal(leader, &row)
                        || is_better_ended(leader, block, &row))
                {
                    round.soon.insert((session, block));
                }
                let told = leader.measures.lock().of(block);
                let is_unused =
                    gone && row.state == BlockState::Open && !leader.reader.is_used(block)?;
                let roster = leader.roster.lock();
                match next(&row, gone, &told, |minion| roster.liveness(minion)) {
                    // Those who had it may never come back.
                    Settling::Wait if is_unused => {
                        let (measured, waited) = (Vec::new(), true);
                        steps.push((block, Settling::Seal { measured, waited }));
                    }
                    Settling::Wait => {}
                    step => steps.push((block, step)),
                }
            }
        }
        match is_over {
            true => self.has_gone_round(leader, round),
            false => self.settling = round,
        }
        if !steps.is_empty() {
            // Orders follow only what a power cut cannot take back.
            leader.settled().await?;
        }
        // One that cannot be ended does not keep the others from it.
        let mut first = Ok(());
        for (block, step) in steps {
            let taken = take(leader, block, step).await;
            if matches!(taken, Err(FsError::Unavailable(_))) {
                return taken;
            }
            first = first.and(taken);
        }
        first
    }

    /// All blocks that are not settled have been looked at.
    fn has_gone_round(&mut self, leader: &Leader, round: Round) {
        let Round {
            ending,
            mut found,
            soon,
            under_replicated,
            ..
        } = round;
        for (session, block) in &soon {
            if !self.told_to_seal.contains(block) {
                leader.session_table.lock().tell(*session, Event::SealSoon(*block));
            }
        }
        self.under_replicated = under_replicated;
        leader.ending.lock().retain(|block| !ending.contains(block));
        self.told_to_seal = soon.into_iter().map(|(_, block)| block).collect();
        found.fenced.dedup();
        *leader.unsettled.lock() = found;
    }

    /// Ends sessions that are open and that nobody has watched over for a term: that is what an opening
    /// leaves whose caller hung up, and an end that was not logged. One that is just being opened waits
    /// for the log, however long that takes to sync.
    async fn end_unwatched(&mut self, leader: &Leader, now: Duration) -> Result<(), FsError> {
        let before = std::mem::take(&mut self.unwatched);
        let open = leader.reader.totals()?.sessions;
        if usize::try_from(open).is_ok_and(|open| open <= leader.session_table.lock().len()) {
            return Ok(());
        }
        let mut after = SessionId(0);
        loop {
            let page = leader.reader.sessions(after, PAGE)?;
            let Some((last, _)) = page.last() else { break };
            after = *last;
            let open = page.iter().filter(|(_, row)| !row.ended);
            let session_table = leader.session_table.lock();
            let unwatched = open.filter(|(session, _)| !session_table.is_open(*session));
            let since = |session| before.get(session).copied().unwrap_or(now);
            self.unwatched
                .extend(unwatched.map(|(session, _)| (*session, since(session))));
        }
        let late = self.unwatched.iter();
        let late = late.filter(|(_, since)| now.saturating_sub(**since) > TERM);
        for session in late.map(|(session, _)| *session).collect::<Vec<_>>() {
            tracing::info!(%session, "nobody watches over the session: it ends");
            leader.end_session(session).await?;
        }
        Ok(())
    }

    /// Whether an open block has had fewer copies than it could for too long; notes since when.
    fn is_under_replicated(
        &self,
        leader: &Leader,
        block: BlockId,
        row: &BlockRow,
        under_replicated: &mut BTreeMap<BlockId, Duration>,
    ) -> bool {
        if !lacks_copies(leader, row) {
            return false;
        }
        let now = leader.now();
        let since = self.under_replicated.get(&block).copied().unwrap_or(now);
        under_replicated.insert(block, since);
        now.saturating_sub(since) >= UNDER_REPLICATED_MAX
    }
}

/// Whether an open block is to be ended soon: because a minion that has it is silent or leaves, or because
/// a replica is lost or damaged, or policies want more or fewer than there are: only then can some be
/// made or given up.
fn is_better_ended(leader: &Leader, block: BlockId, row: &BlockRow) -> bool {
    let minions = || row.replicas.iter().map(|(minion, _)| *minion);
    if row.counting().count() < row.replicas.len() {
        return true;
    }
    let is_damaged = {
        let damaged = leader.damaged.lock();
        minions().any(|minion| damaged.contains(&(block, minion)))
    };
    is_damaged || on_shaky_minion(leader, row) || has_other_copies(leader, row)
}

/// Whether a block has more replicas than it should; or fewer, because it was placed when it wanted less.
fn has_other_copies(leader: &Leader, row: &BlockRow) -> bool {
    row.replicas.len() > wanted_copies(leader, row) || row.outgrown && lacks_copies(leader, row)
}

fn wanted_copies(leader: &Leader, row: &BlockRow) -> usize {
    let usual = usize::try_from(leader.copies(None).wanted).unwrap_or(usize::MAX);
    row.wants.copies(usual, leader.roster.lock().staying())
}

/// Whether a block has fewer replicas than it should, and there is a minion for one more.
fn lacks_copies(leader: &Leader, row: &BlockRow) -> bool {
    if row.replicas.len() >= wanted_copies(leader, row) {
        return false;
    }
    let room = u64::from(BLOCK_BYTES_MAX);
    let has = |minion| row.replicas.iter().any(|(of, _)| *of == minion);
    let takes = |one: &Candidate| one.liveness == Liveness::Alive && one.free >= room;
    let candidates = leader.roster.lock().candidates();
    candidates.iter().any(|one| takes(one) && !has(one.minion))
}

fn on_shaky_minion(leader: &Leader, row: &BlockRow) -> bool {
    let roster = leader.roster.lock();
    row.replicas
        .iter()
        .any(|(minion, _)| !roster.is_alive(*minion) || roster.drains(*minion))
}

async fn take(leader: &Leader, block: BlockId, step: Settling) -> Result<(), FsError> {
    match step {
        Settling::Wait => {}
        Settling::Order(minions, task) => {
            let mut order_queue = leader.order_queue.lock();
            for minion in minions {
                order_queue.issue(minion, block, task.clone());
            }
        }
        Settling::Seal { measured, .. } if awaited::may_be_longer(leader, block, &measured)? => {}
        Settling::Seal { measured, waited } => {
            let outcome = leader
                .act(Act::SealMeasured {
                    block,
                    measured,
                    waited,
                })
                .await?;
            if let Outcome::Sealed(Some(length)) = outcome {
                tracing::info!(%block, length, "ended a block whose writer is gone");
                // Files may have become shorter: who keeps their sizes is not known.
                leader.session_table.lock().tell_all(&Event::ForgetAll);
                leader.measures.lock().forget_from(block, length);
            }
        }
    }
    Ok(())
}

/// Sees to it that somebody keeps a copy of this master.
fn standbys(leader: &Leader, now: Duration) -> Result<(), FsError> {
    let all = leader.standby_candidates();
    let synced = leader.group.progress().2;
    let hold = {
        let mut standbys = leader.standbys.lock();
        standbys.note_synced(synced, now);
        standbys.choose(&all, now);
        standbys.hold(now)
    };
    let full = leader.reserve.lock().read_only();
    let held = leader.group.hold(if full { u32::MAX } else { hold });
    leader.outgoing.sweep(now);
    held.map_err(|error| FsError::Unavailable(error.to_string()))
}

fn judge(leader: &Leader, now: Duration) {
    let patience = &leader.patience;
    let changed = leader.roster.lock().judge(patience, now);
    if changed.is_empty() {
        return;
    }
    for (minion, liveness) in &changed {
        match liveness {
            Liveness::Alive => tracing::info!(%minion, "minion is alive"),
            Liveness::Suspect => {
                tracing::warn!(%minion, "minion has not been heard of for {:?}", patience.suspect);
            }
            Liveness::Dead => {
                tracing::warn!(%minion, "minion is dead: silent for {:?}", patience.dead);
                leader.order_queue.lock().spare(*minion);
            }
        }
    }
    // One that misses a beat now and then must not keep a count from its end for ever.
    if changed
        .iter()
        .any(|(_, liveness)| *liveness == Liveness::Dead)
    {
        leader.survey.lock().restart();
    }
    leader.tell_roster();
}

fn sweep_leases(leader: &Leader, now: Duration) {
    // The holders first: who opens and is leased something meanwhile is not among them.
    let mut gone = leader.leases.lock().holders_to_sweep();
    gone.retain(|session| !leader.session_table.lock().is_open(*session));
    leader
        .leases
        .lock()
        .sweep(now, |session| !gone.contains(&session));
}

async fn expire(leader: &Leader, now: Duration) -> Result<(), FsError> {
    let expired = leader.session_table.lock().expired(now);
    for session in expired {
        tracing::info!(%session, "session did not renew: fenced");
        leader.end_session(session).await?;
    }
    Ok(())
}

/// What was so at the first of these moments every reader knows; the second is now. `None` as long as
/// nothing is certain to have been so for as long: what an earlier leader noted by a clock that was set
/// back since lies in the future.
fn grace_ago(leader: &Leader) -> Option<(Timestamp, Timestamp)> {
    if leader.now() < leader.since + GARBAGE_GRACE {
        return None;
    }
    let now = leader.proposer.now();
    let grace = i128::try_from(GARBAGE_GRACE.as_nanos()).unwrap_or(0);
    Some((Timestamp::from_nanos(now.as_nanos() - grace), now))
}

async fn collect_garbage(leader: &Leader) -> Result<(), FsError> {
    let Some((before, now)) = grace_ago(leader) else {
        return drop_decided(leader).await;
    };
    for _ in 0..STEPS_MAX {
        if !has_due(leader, (before, now))? && !leader.reader.has_garbage_rows()? {
            break;
        }
        let blocks_max = GARBAGE_BLOCKS_MAX;
        let act = Act::CollectGarbage {
            before,
            blocks_max,
            rows_max: GARBAGE_ROWS_MAX,
        };
        match leader.act(act).await? {
            Outcome::Collected { more: true, .. } => {}
            _ => break,
        }
    }
    drop_decided(leader).await
}

/// Whether a block has been unused for long enough, and is not decided on. Those that are stand among the
/// others until their minions have dropped them.
fn has_due(leader: &Leader, moments: (Timestamp, Timestamp)) -> Result<bool, FsError> {
    let mut after = BlockId(0);
    for _ in 0..STEPS_MAX {
        let page = leader.reader.unused(after, PAGE)?;
        let Some((last, _, _)) = page.last() else {
            break;
        };
        after = *last;
        let mut waiting = page.iter().filter(|(_, _, decided)| !decided);
        if waiting.any(|(_, since, _)| is_due(*since, moments)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Orders the replicas of blocks that are decided to go to be dropped. What a dead minion has is not waited
/// for, nor what counts for lost where its minion is not there: who comes back is told what to drop.
async fn drop_decided(leader: &Leader) -> Result<(), FsError> {
    let mut after = BlockId(0);
    let mut settled = false;
    let mut given_up = Vec::new();
    for _ in 0..STEPS_MAX {
        let page = leader.reader.unused(after, PAGE)?;
        let Some((last, _, _)) = page.last() else {
            break;
        };
        after = *last;
        for (block, _, _) in page.iter().filter(|(_, _, decided)| *decided) {
            if !settled {
                leader.settled().await?;
                if !leader.kept().await {
                    return Ok(());
                }
                settled = true;
            }
            // Whatever is noted: only what says so itself goes, and nothing that a file names.
            let row = leader.reader.block(*block)?;
            let Some(row) = row.filter(|row| row.state == BlockState::Collecting) else {
                continue;
            };
            if leader.reader.is_used(*block)? {
                continue;
            }
            let roster = leader.roster.lock();
            let mut order_queue = leader.order_queue.lock();
            let placement = row.placement;
            for (minion, health) in &row.replicas {
                // What a recovered master does not know it spares, though it be told of it.
                let is_gone = roster.get(*minion).is_none()
                    || roster.liveness(*minion) == Liveness::Dead && !leader.may_be_lost(*block);
                if is_gone || *health == ReplicaHealth::Lost && !roster.is_alive(*minion) {
                    given_up.push((*block, *minion, ReplicaNews::Dropped { placement }));
                } else {
                    order_queue.issue(*minion, *block, Task::Drop { placement });
                }
            }
        }
    }
    if !given_up.is_empty() {
        leader.act(Act::Replicas(given_up)).await?;
    }
    Ok(())
}

async fn survey(leader: &Leader) -> Result<(), FsError> {
    let repair_minions = replicate::repair_minions(leader);
    let stay = leader.roster.lock().staying();
    let copies = (repair_minions.1.copies, stay);
    let mut found = replicate::Found::default();
    for _ in 0..STEPS_MAX {
        let after = leader.survey.lock().after.unwrap_or(BlockId(0));
        let page = leader.reader.blocks(after, PAGE)?;
        let liveness: BTreeMap<_, _> = {
            let roster = leader.roster.lock();
            roster
                .iter()
                .map(|(minion, member)| (minion, member.liveness))
                .collect()
        };
        let there = |block, minion| {
            let alive = liveness.get(&minion) == Some(&Liveness::Alive);
            alive && !leader.damaged.lock().contains(&(block, minion))
        };
        leader.survey.lock().page(&page, copies, there);
        found.look(leader, &page, &repair_minions);
        if page.is_empty() {
            break;
        }
    }
    found.act(leader).await
}
