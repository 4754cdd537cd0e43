//! One leader: the state of all features for one epoch, and the fixed order of their periodic work. Dropping
//! the [`Leader`] discards the state.
//!
//! Locks are held briefly and never across an await. They nest only where documented, and when a
//! lease is granted inside a view of the tables.
//!
//! A scan of uncached rows can take long. The periodic work therefore runs in lanes that do not wait for each
//! other.

mod stalls;

use crate::{
    activity::Activity,
    fsck::Runs,
    leader_base::{Leadership, derefs_to_leadership},
    members::{CHECKPOINT_INTERVAL, Member},
    minions::Minions,
    repair::{
        Fragmentation, Gathering, Repair, Sealing, advance_compactions, advance_copies,
        cold::{Choice, advance_conversions},
        collect_garbage, replay, survey,
    },
    sessions::{Sessions, Silences, Untracked, expire, sweep_leases},
    snapshots::{Evictor, Schedule, SnapshotState},
    space::{SpaceState, count, review_grants, shown_space, watch_disk},
    standby::StandbyState,
    trust::{TrustState, renewal},
};
use dfs_meta::snapshots::space::USEFUL_BYTES_MIN;
use dfs_proto::{block::Copies, error::FsError, service::Reach, view::Space};
use futures::future::{join, join_all};
use stalls::{Awake, Leaps};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The state that the services and the ticks share.
pub struct Leader {
    leadership: Arc<Leadership>,
    /// This master, and its knowledge of the others.
    pub member: Arc<Member>,
    /// The authority, identities and tokens.
    pub trust: Arc<TrustState>,
    /// Sessions, leases and locks.
    pub sessions: Arc<Sessions>,
    /// The roster.
    pub minions: Arc<Minions>,
    /// Standby copies of the log.
    pub standby: Arc<StandbyState>,
    /// Space grants and the reserve.
    pub space: Arc<SpaceState>,
    /// The maintenance of blocks.
    pub repair: Arc<Repair>,
    /// Snapshots and undo.
    pub snapshots: Arc<SnapshotState>,
    /// The work that mounts and minions report.
    pub activity: Activity,
    /// Checks of the tables.
    pub checks: Runs,
    /// The links to minions that have failed twice in a row.
    pub reach: parking_lot::Mutex<Reach>,
    /// The end of the last trial of the disks for `dfs status`. It is held during one.
    pub tried: tokio::sync::Mutex<Option<Duration>>,
    /// The start of a lone master's running trial.
    pub own_trial: Arc<parking_lot::Mutex<Option<Duration>>>,
    /// Whether a page or the metrics were read since their last trial.
    pub is_viewed: std::sync::atomic::AtomicBool,
    /// The addresses of each new minion that has not been reached yet.
    pub newcomers: parking_lot::Mutex<BTreeMap<dfs_trust::IdentityId, Vec<String>>>,
    /// The IP address at which another machine has last reached this one.
    pub own_ip: parking_lot::Mutex<Option<std::net::IpAddr>>,
    /// Held from the reading of an absence until its change is logged.
    pub announcing: tokio::sync::Mutex<()>,
    /// The same for the record of a mount.
    pub describing: tokio::sync::Mutex<()>,
    /// The sessions of the mounts whose subdirectory is removed or moved.
    pub stale_mounts: parking_lot::Mutex<BTreeMap<(String, String), dfs_proto::id::SessionId>>,
    /// The time since which each mount should serve, and does not.
    pub unserved: parking_lot::Mutex<BTreeMap<(String, String), Duration>>,
    /// Why the last notification has failed, while it is due.
    pub notification_fault: parking_lot::Mutex<Option<String>>,
}

derefs_to_leadership!(Leader);

/// Why a leadership could not begin.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    /// The tables cannot be read.
    #[error(transparent)]
    Tables(#[from] FsError),
    /// The reserve cannot be opened.
    #[error(transparent)]
    Reserve(#[from] std::io::Error),
}

impl Leader {
    /// Builds each feature's state from the tables, lowest first.
    pub fn new(leadership: Leadership, member: &Arc<Member>) -> Result<Leader, LeaderError> {
        let leadership = Arc::new(leadership);
        let trust = Arc::new(TrustState::new(&leadership, &member.secrets)?);
        let sessions = Arc::new(Sessions::inherit(&leadership)?);
        let minions = Arc::new(Minions::load(&trust, &sessions)?);
        let standby = Arc::new(StandbyState::new(&minions));
        let space = Arc::new(SpaceState::open(&minions)?);
        let repair = Arc::new(Repair::new(&standby, &space));
        Ok(Leader {
            snapshots: Arc::new(SnapshotState::new(&repair)),
            activity: Activity::new(leadership.now()),
            checks: Runs::default(),
            reach: Default::default(),
            tried: Default::default(),
            own_trial: Default::default(),
            is_viewed: Default::default(),
            newcomers: Default::default(),
            own_ip: Default::default(),
            announcing: Default::default(),
            describing: Default::default(),
            stale_mounts: Default::default(),
            unserved: Default::default(),
            notification_fault: Default::default(),
            leadership,
            member: Arc::clone(member),
            trust,
            sessions,
            minions,
            standby,
            space,
            repair,
        })
    }

    /// Returns the space and inode statistics for files under a policy.
    pub fn statfs(&self, policy: Option<Copies>) -> Result<Space, FsError> {
        let copies = self.minions.copies(policy);
        let (bytes_total, free) = shown_space(&self.minions.roster.lock(), copies);
        let read_only = self.space.reserve.lock().read_only();
        let totals = self.reader.totals()?;
        let room = self.space.room().unwrap_or_default();
        let bytes_free = if read_only {
            0
        } else {
            // Old contents give way, so programs that check the free space first may count on them.
            let evictable = self
                .snapshots
                .evictable()
                .saturating_add(self.snapshots.retained_bytes())
                .min(bytes_total.saturating_sub(free));
            let useful = evictable * u64::from(evictable >= USEFUL_BYTES_MIN);
            self.space.grants.lock().usable(free + useful)
        };
        Ok(Space {
            bytes_total,
            bytes_free,
            bytes_spare: bytes_free,
            inodes_used: totals.inodes,
            inodes_free: if read_only {
                0
            } else {
                room.inodes(totals.inodes)
            },
            quota: None,
        })
    }
}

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
