//! Runs the periodic work of all features, in bounded steps and in a fixed order.

use super::{stalls::Awake, state::Leader};
use crate::{
    members::CHECKPOINT_INTERVAL,
    repair::{
        Fragmentation, Sealing, advance_compactions, advance_copies,
        cold::{Choice, advance_conversions},
        collect_garbage, survey,
    },
    sessions::{Untracked, expire, sweep_leases},
    snapshots::{Evictor, Schedule},
    space::{count, review_grants, watch_disk},
    trust::renewal,
};
use dfs_proto::error::FsError;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The interval between ticks.
pub const TICK: Duration = Duration::from_millis(500);

/// The state carried from one tick to the next.
#[derive(Debug, Default)]
pub struct Ticks {
    /// Detects stalls separately: on a slow disk a tick runs long while heartbeats still arrive.
    awake: Awake,
    checkpointed: Duration,
    /// Whether unknown blocks are currently spared.
    spares: bool,
    untracked: Untracked,
    sealing: Sealing,
    fragmentation: Fragmentation,
    choice: Choice,
    schedule: Schedule,
    eviction: Evictor,
}

/// The parts of a tick that failed, and why.
pub type Failed = BTreeMap<&'static str, FsError>;

/// Ticks until `shutdown`.
pub async fn run(leader: Arc<Leader>, shutdown: CancellationToken) {
    let mut interval = tokio::time::interval(TICK);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut ticks = Ticks::default();
    let _watching = ticks.awake.watch(&leader.host.clock);
    let ticking = async {
        let mut known = Failed::new();
        loop {
            interval.tick().await;
            let failed = ticks.tick(&leader).await;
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
    };
    shutdown.run_until_cancelled(ticking).await;
}

impl Ticks {
    /// Runs one tick. A failed part is retried in the next tick and does not stop the other parts.
    pub async fn tick(&mut self, leader: &Leader) -> Failed {
        let now = leader.now();
        let stalled = self.awake.stalled(now);
        if !stalled.is_zero() {
            tracing::info!("master stalled for {stalled:?}; all sessions renewed");
            leader.minions.roster.lock().discount_stall(stalled, now);
            leader.sessions.table.lock().renew_all(now);
        }
        let mut failed = Failed::new();
        let mut note = |part, done: Result<(), FsError>| {
            if let Err(error) = done {
                failed.insert(part, error);
            }
        };
        let Leader {
            trust,
            sessions,
            minions,
            standby,
            space,
            repair,
            snapshots,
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
        note("session expiry", expire(sessions, is_short, now).await);
        let untracked = self.untracked.end(sessions, now).await;
        note("orphaned session cleanup", untracked);
        trust
            .owners
            .sweep(|session| sessions.table.lock().is_open(session));
        sweep_leases(sessions, now);
        sessions.wait_queues.lock().lapse(now);
        note("ending plain TCP", trust.close_when_joined().await);
        note("format level", leader.bound_commands().await.map(drop));
        note("block sealing", self.sealing.step(repair).await);
        note("snapshots", self.schedule.step(snapshots).await);
        // Before the eviction, which waits for conversions.
        note("cold data scan", self.choice.step(repair).await);
        note("conversion", advance_conversions(repair).await);
        note("eviction", self.eviction.step(snapshots).await);
        note("garbage collection", collect_garbage(repair).await);
        note("key rotation", trust.rotate_if_due(now).await);
        note("renewal", renewal::note_masters(trust).await);
        note("counting", count(space).await);
        note("compaction", advance_compactions(repair).await);
        note("fragmentation scan", self.fragmentation.step(repair).await);
        note("block survey", survey(repair).await);
        note("re-replication", advance_copies(repair).await);
        if now.saturating_sub(self.checkpointed) >= CHECKPOINT_INTERVAL {
            self.checkpointed = now;
            let done = leader.host.group.checkpoint().await;
            let done = done.map_err(|error| FsError::Unavailable(error.to_string()));
            note("checkpoint", done);
        }
        failed
    }
}
