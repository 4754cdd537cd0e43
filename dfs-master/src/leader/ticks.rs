//! Runs the periodic work of all features, in bounded steps and in a fixed order.
//!
//! A scan of uncached rows can take long. The work therefore runs in lanes that do not wait for each other.

use super::{
    stalls::{Awake, Leaps},
    state::Leader,
};
use crate::{
    members::CHECKPOINT_INTERVAL,
    repair::{
        Fragmentation, Gathering, Sealing, advance_compactions, advance_copies,
        cold::{Choice, advance_conversions},
        collect_garbage, replay, survey,
    },
    sessions::{Silences, Untracked, expire, sweep_leases},
    snapshots::{Evictor, Schedule},
    space::{count, review_grants, watch_disk},
    trust::renewal,
};
use dfs_proto::error::FsError;
use futures::future::{join, join_all};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The interval between ticks.
pub const TICK: Duration = Duration::from_millis(500);

/// The state carried from one tick to the next.
#[derive(Debug, Default)]
pub struct Ticks {
    /// Detects stalls separately: on a slow disk a tick runs long while heartbeats still arrive.
    awake: Awake,
    leaps: Leaps,
    checkpointed: Duration,
    /// Whether unknown blocks are currently spared.
    spares: bool,
    silences: Silences,
    untracked: Untracked,
    sealing: Sealing,
    fragmentation: Fragmentation,
    gathering: Gathering,
    choice: Choice,
    schedule: Schedule,
    eviction: Evictor,
}

/// The parts of a tick that failed, and why.
pub type Failed = BTreeMap<&'static str, FsError>;

/// A part of the periodic work.
#[derive(Clone, Copy)]
enum Lane {
    /// Liveness, sessions, keys and checkpoints.
    Deadlines,
    /// Blocks and snapshots.
    Scans,
    /// Quotas and policies.
    Counts,
}

const LANES: [Lane; 3] = [Lane::Deadlines, Lane::Scans, Lane::Counts];

/// Records the result of a part.
type Note<'a> = &'a mut (dyn FnMut(&'static str, Result<(), FsError>) + Send);

/// Ticks until `shutdown`.
pub async fn run(leader: Arc<Leader>, shutdown: CancellationToken) {
    let lanes = LANES.map(|lane| run_lane(&leader, lane, &shutdown));
    let all = join(join_all(lanes), replay::run(&leader.repair));
    shutdown.run_until_cancelled(all).await;
}

async fn run_lane(leader: &Leader, lane: Lane, shutdown: &CancellationToken) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let (mut ticks, mut known) = (Ticks::default(), Failed::new());
    let _watching = matches!(lane, Lane::Deadlines).then(|| ticks.awake.watch(&leader.host.clock));
    loop {
        interval.tick().await;
        let failed = ticks.tick_lane(leader, lane).await;
        // A tick that the end of the leadership has overtaken is polled once more, and fails.
        if shutdown.is_cancelled() {
            return;
        }
        // Log a persistent error only once.
        for (part, error) in failed
            .iter()
            .filter(|(part, error)| known.get(*part) != Some(*error))
        {
            tracing::warn!("housekeeping failed and will be retried: {part}: {error}");
        }
        known = failed;
    }
}

impl Ticks {
    /// Runs one tick of each lane.
    pub async fn tick(&mut self, leader: &Leader) -> Failed {
        let mut failed = Failed::new();
        for lane in LANES {
            failed.extend(self.tick_lane(leader, lane).await);
        }
        failed
    }

    /// A failed part is retried in the next tick and does not stop the other parts.
    async fn tick_lane(&mut self, leader: &Leader, lane: Lane) -> Failed {
        let mut failed = Failed::new();
        let mut note = |part, done: Result<(), FsError>| {
            failed.extend(done.err().map(|error| (part, error)));
        };
        match lane {
            Lane::Deadlines => self.check_deadlines(leader, &mut note).await,
            Lane::Scans => self.scan(leader, &mut note).await,
            Lane::Counts => note("counting", count(&leader.space).await),
        }
        failed
    }

    async fn check_deadlines(&mut self, leader: &Leader, note: Note<'_>) {
        let now = leader.now();
        let stalled = self.awake.stalled(now);
        if !stalled.is_zero() {
            tracing::info!("master stalled for {stalled:?}; all sessions renewed");
            leader.minions.roster.lock().discount_stall(stalled, now);
            leader.sessions.table.lock().renew_all(now);
        }
        let clocks = (now, leader.host.clock.wall(), leader.now());
        // Other voters would have elected a new leader, which has no leases either.
        if self.leaps.note(clocks, stalled) && !leader.host.group.has_several_voters() {
            tracing::info!("the clock has leapt; all sessions drop their caches");
            leader.sessions.table.lock().void_caches();
        }
        let Leader {
            trust,
            sessions,
            minions,
            standby,
            space,
            repair,
            ..
        } = leader;
        note("disk space check", watch_disk(space).await);
        review_grants(space, now);
        // Only a death restarts the survey, or occasional missed heartbeats could keep it from finishing.
        for dead in minions.update_liveness(now) {
            repair.start_over(dead);
        }
        let is_disk_full = space.reserve.lock().read_only();
        note("standby selection", standby.choose(is_disk_full, now));
        repair.review_spared(&mut self.spares);
        let is_short = space.grants.lock().is_short(now);
        let expired = expire(sessions, &mut self.silences, is_short, now).await;
        note("session expiry", expired);
        let untracked = self.untracked.end(sessions, now).await;
        note("orphaned session cleanup", untracked);
        trust
            .owners
            .sweep(|session| sessions.table.lock().is_open(session));
        sweep_leases(sessions, now);
        sessions.sweep_lock_queues(now);
        note("ending plain TCP", trust.close_when_joined().await);
        note("format level", leader.raise_level().await.map(drop));
        note("key rotation", trust.rotate_if_due(now).await);
        note("renewal", renewal::note_masters(trust).await);
        if now.saturating_sub(self.checkpointed) >= CHECKPOINT_INTERVAL {
            self.checkpointed = now;
            let done = leader.host.group.checkpoint().await;
            let done = done.map_err(|error| FsError::Unavailable(error.to_string()));
            note("checkpoint", done);
        }
    }

    async fn scan(&mut self, leader: &Leader, note: Note<'_>) {
        let (repair, snapshots) = (&leader.repair, &leader.snapshots);
        note("block sealing", self.sealing.step(repair).await);
        note("snapshots", self.schedule.step(snapshots).await);
        // Before the eviction, which waits for conversions.
        note("cold data scan", self.choice.step(repair).await);
        note("conversion", advance_conversions(repair).await);
        note("eviction", self.eviction.step(snapshots).await);
        note("garbage collection", collect_garbage(repair).await);
        note("compaction", advance_compactions(repair).await);
        let is_low = snapshots.is_master_low().unwrap_or(true);
        let scanned = self.fragmentation.step(repair, is_low).await;
        note("fragmentation scan", scanned);
        note("gathering", self.gathering.step(repair, is_low).await);
        note("block survey", survey(repair).await);
        note("re-replication", advance_copies(repair).await);
    }
}
