//! The leader's in-memory state: minions, sessions, leases, orders and disk space.
//!
//! This is soft state, lost when the leader stops. Services read and update it, and
//! [`super::ticks`] runs its timers. Locks are held briefly and never across an await. They nest
//! only where documented, and when a lease is granted inside a view of the tables.

use crate::{
    cluster::{
        Grants, LivenessTimeouts, Roster, StandbyCandidate, Standbys, copies, total_and_free,
    },
    engine::{
        audit::Runs,
        command::{Act, Outcome},
        ids::Ids,
        proposer::Proposer,
        reader::{BlockRow, Reader, Recovered, ReplicaHealth},
        space::Reserve,
    },
    folder::Outdated,
    lease::{ClaimQueues, Leases, Lend, LogPositions, SessionTable},
    locks::WaitQueues,
    metrics::Metrics,
    raft::Group,
    repair::{Compactions, Measures, OrderQueue, Punches, Replications, Survey},
    standby::Outgoing,
};
use dfs_host::{clock::Clock, disk::Disk};
use dfs_proto::{
    block::Copies,
    error::FsError,
    id::{BlockId, COUNTER_BITS, FilesystemId, InodeId, MinionId, SessionId},
    session::Event,
    view::Space,
};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};

/// Maximum damaged replicas tracked, and likewise spared ones.
const DAMAGED_MAX: usize = 100_000;
/// For this long after startup, the master drops no unknown block.
const YOUNG: Duration = Duration::from_secs(10);
/// Maximum wait for a standby minion to catch up.
const STANDBY_TIMEOUT: Duration = Duration::from_millis(500);
/// Bytes of the master's disk per inode and its name, for statfs.
const INODE_BYTES: u64 = 300;

/// The state that a leader's services and ticks share.
pub struct Leader {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The build version, for display.
    pub build: String,
    /// Clocks.
    pub clock: Arc<dyn Clock>,
    /// The log.
    pub group: Arc<Group>,
    /// Submits commands to the log.
    pub proposer: Proposer,
    /// The tables.
    pub reader: Reader,
    /// The id allocator.
    pub ids: Ids,
    /// Converts log indexes to the positions that sessions see.
    pub moments: LogPositions,
    /// The configured wanted and minimum copies.
    pub copies: (Option<u32>, Option<u32>),
    /// The heartbeat timeouts of minions.
    pub patience: LivenessTimeouts,
    /// The master's disk.
    pub disk: Arc<dyn Disk>,
    /// Counters.
    pub metrics: Arc<Metrics>,
    /// This leader's start time.
    pub since: Duration,
    /// The minions.
    pub roster: Mutex<Roster>,
    /// The sessions.
    pub session_table: Mutex<SessionTable>,
    /// The sessions' leases.
    pub leases: Mutex<Leases>,
    /// Notified when a change ends and releases its hold on leases.
    pub eased: Notify,
    /// Wait queues for write leases, and for reads of files with competing writers.
    pub claim_queues: ClaimQueues,
    /// Wait queues for file locks. Locked before the tables, never after.
    pub wait_queues: Mutex<WaitQueues>,
    /// Space granted to sessions. Locked before the tables, the roster and the reserve.
    pub grants: Mutex<Grants>,
    /// Pending orders for minions.
    pub order_queue: Mutex<OrderQueue>,
    /// Measured replica lengths of blocks without a writer.
    pub measures: Mutex<Measures>,
    /// The punches that each minion has completed.
    pub punches: Mutex<Punches>,
    /// Compactions in progress.
    pub compactions: Mutex<Compactions>,
    /// Under-replicated blocks and copies in progress.
    pub replications: Mutex<Replications>,
    /// Audit runs.
    pub checks: Runs,
    /// The background scan of replication health.
    pub survey: Mutex<Survey>,
    /// The reserve of the master's disk.
    pub reserve: Mutex<Reserve>,
    /// Replicas that are known to be damaged.
    pub damaged: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// Open blocks marked for early sealing since the last tick.
    pub ending: Mutex<BTreeSet<BlockId>>,
    /// The standby minions.
    pub standbys: Mutex<Standbys>,
    /// Snapshots being sent to standby minions and backups.
    pub outgoing: Outgoing,
    /// Notified when a standby minion reports its position.
    pub standby_progress: Notify,
    /// Set when a standby minion shows that this master is outdated and must stop.
    pub outdated: watch::Sender<Option<Outdated>>,
    /// The last recovery from a copy, if any, and how long unknown blocks are spared after it.
    pub recovered: Option<(Recovered, Duration)>,
    /// Replicas spared because the tables may lack changes to their blocks.
    pub spared: Mutex<BTreeSet<(BlockId, MinionId)>>,
    /// Writerless blocks that cannot be sealed, and fenced sessions with open blocks, as of the
    /// last tick.
    pub unsettled: Mutex<Unsettled>,
}

/// The result of the last scan of open blocks.
#[derive(Clone, Default, Debug)]
pub struct Unsettled {
    /// Blocks without a writer that wait for minions.
    pub waiting: Vec<BlockId>,
    /// Sessions that have ended and whose blocks are still open.
    pub fenced: Vec<SessionId>,
}

impl Leader {
    /// The monotonic time.
    pub fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    /// Returns the copy counts for a new block under this policy.
    pub fn copies(&self, policy: Option<Copies>) -> Copies {
        let minions = self.roster.lock().staying();
        match policy {
            Some(policy) => policy.on(minions),
            None => copies(self.copies.0, self.copies.1, minions),
        }
    }

    /// Grants a session read leases on these inodes, if possible. File data is covered too if the
    /// session passes `heard`, the last event that it has processed.
    pub fn lend(
        &self,
        session: SessionId,
        inodes: impl IntoIterator<Item = InodeId>,
        heard: Option<u64>,
    ) -> Lend {
        let now = self.now();
        self.leases.lock().grant(session, inodes, heard, now)
    }

    /// Proposes one of the leader's own acts, and turns a refusal into an error.
    pub async fn act(&self, act: Act) -> Result<Outcome, FsError> {
        match self.proposer.propose(act).await? {
            (_, Outcome::Refused(error)) => Err(error),
            (_, outcome) => Ok(outcome),
        }
    }

    /// Ends a session that has expired or can no longer be served.
    pub async fn end_session(&self, session: SessionId) -> Result<(), FsError> {
        self.session_table.lock().end(session);
        let ended = self.act(Act::EndSession { session }).await.map(drop);
        self.wait_queues.lock().end(session);
        ended
    }

    /// Sends the current roster to all sessions.
    pub fn broadcast_roster(&self) {
        let entries = self.roster.lock().entries();
        self.session_table.lock().broadcast(&Event::Roster(entries));
    }

    /// Waits until all applied entries are synced. After an error the caller must issue no orders.
    pub async fn settled(&self) -> Result<(), FsError> {
        let applied = self.reader.applied();
        let synced = self.group.sync_upto(applied).await;
        synced.map_err(|error| FsError::Unavailable(error.to_string()))
    }

    /// Waits up to 0.5 s for a standby minion to hold all applied entries. Returns `true` if one
    /// does, or if none follows.
    ///
    /// Known data must not be destroyed earlier: a master recovered from the copy would still
    /// reference it.
    pub async fn kept(&self) -> bool {
        let applied = self.reader.applied();
        let has = || self.standbys.lock().has(applied, self.now());
        let waiting = async {
            loop {
                let reported = self.standby_progress.notified();
                if has() {
                    return;
                }
                reported.await;
            }
        };
        // Check again after the timeout: a silent standby minion may have stopped following.
        timeout(STANDBY_TIMEOUT, waiting).await.is_ok() || has()
    }

    /// Returns the minions that could hold a standby copy.
    pub fn standby_candidates(&self) -> Vec<StandbyCandidate> {
        let roster = self.roster.lock();
        let stay = roster.iter().filter(|(_, member)| !member.drains);
        let candidate = stay.map(|(minion, member)| StandbyCandidate {
            minion,
            host: member.registration.host.clone(),
            liveness: member.liveness,
        });
        candidate.collect()
    }

    /// Reserves the next batch of 32-bit inode ids; `false` if none are left.
    pub async fn reserve_inodes(&self) -> Result<bool, FsError> {
        let Some(until) = self.ids.next_reservation() else {
            return Ok(false);
        };
        match self.act(Act::ReserveInodes { until }).await? {
            Outcome::Done => self.ids.reserved(until),
            other => return Err(unexpected(&other)),
        }
        Ok(true)
    }

    /// An id for a new inode. Waits for a reservation when the current one is used up.
    pub async fn new_inode(&self) -> Result<InodeId, FsError> {
        loop {
            if let Some(inode) = self.ids.small_inode() {
                return Ok(inode);
            }
            if !self.reserve_inodes().await? {
                return Ok(self.ids.inode());
            }
        }
    }

    /// Whether an unknown block must be spared. That holds in three cases:
    ///
    /// - This master has just started, and may yet learn that a later one replaced it.
    /// - The block's id is from a later epoch.
    /// - The block may belong to the log tail that a recent recovery lost.
    pub fn may_be_lost(&self, block: BlockId) -> bool {
        let young = self.now() < self.since + YOUNG;
        // An id's upper bits are the epoch that allocated it.
        let is_of_a_later_one = block.0 >> COUNTER_BITS > self.ids.epoch();
        young
            || is_of_a_later_one
            || self.recovered.is_some_and(|(recovered, spared)| {
                let since = self.clock.wall().as_nanos() - recovered.at.as_nanos();
                let is_of_before = block.0 >> COUNTER_BITS < recovered.epoch;
                is_of_before && since < i128::try_from(spared.as_nanos()).unwrap_or(i128::MAX)
            })
    }

    /// Runs `work` on the grant ledger, then sends the recalls that it has queued.
    pub fn with_grants<T>(&self, work: impl FnOnce(&mut Grants) -> T) -> T {
        let mut grants = self.grants.lock();
        let result = work(&mut grants);
        let recalls = grants.take_recalls();
        drop(grants);
        for session in recalls {
            self.session_table
                .lock()
                .send_event(session, Event::ReturnSpace);
        }
        result
    }

    /// Returns the space and inode statistics for files under a policy.
    pub fn space(&self, policy: Option<Copies>) -> Result<Space, FsError> {
        let copies = self.copies(policy).wanted;
        let (bytes_total, free) = total_and_free(&self.roster.lock(), copies);
        let read_only = self.reserve.lock().read_only();
        let totals = self.reader.totals()?;
        let master_free = self.disk.space().map_or(0, |space| space.free);
        let bytes_free = if read_only {
            0
        } else {
            self.grants.lock().usable(free)
        };
        Ok(Space {
            bytes_total,
            bytes_free,
            bytes_spare: bytes_free,
            inodes_used: totals.inodes,
            inodes_free: master_free / INODE_BYTES,
            quota: None,
        })
    }

    /// Marks a replica as spared.
    pub fn spare(&self, block: BlockId, minion: MinionId) {
        let mut spared = self.spared.lock();
        if spared.len() < DAMAGED_MAX {
            spared.insert((block, minion));
        }
    }

    /// Whether any replica of the block is spared.
    pub fn is_spared(&self, block: BlockId) -> bool {
        let spared = self.spared.lock();
        let mut of_it = spared.range((block, MinionId(0))..=(block, MinionId(u32::MAX)));
        of_it.next().is_some()
    }

    /// Whether another live minion has reported to this master and holds a whole replica with no
    /// known damage.
    pub fn is_whole_beside(&self, block: BlockId, row: &BlockRow, minion: MinionId) -> bool {
        let (roster, damaged) = (self.roster.lock(), self.damaged.lock());
        row.replicas.iter().any(|(of, health)| {
            let reported = roster.get(*of).is_some_and(|of| !of.report_wanted);
            let counts = *of != minion && *health == ReplicaHealth::Whole;
            counts && reported && roster.is_alive(*of) && !damaged.contains(&(block, *of))
        })
    }

    /// Records a damaged replica.
    pub fn note_damaged(&self, block: BlockId, minion: MinionId) {
        let mut damaged = self.damaged.lock();
        if damaged.len() < DAMAGED_MAX {
            damaged.insert((block, minion));
        }
    }
}

/// Returns the error for an outcome that does not match its command.
pub fn unexpected(outcome: &Outcome) -> FsError {
    FsError::Damaged(format!(
        "the tables returned {outcome:?}, which does not match the command"
    ))
}
