//! Messages between minions and the master: registration, heartbeats, block reports and orders.

use crate::{
    activity::ActivityReport,
    block::{Capability, ReplicaState},
    cold::StripeShape,
    id::{BlockId, DiskId, FilesystemId, MinionId, SessionId},
};
use dfs_trust::{BlockKeys, IdentityId};
use serde::{Deserialize, Serialize};

/// The maximum number of replicas in one report page.
pub const REPORT_PAGE_MAX: usize = 8192;

/// A minion's state according to the master's failure detector.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Liveness {
    /// Heartbeats arrive on time.
    Alive,
    /// Heartbeats are late. The minion gets no new blocks, reads prefer other replicas, and writers
    /// switch chains.
    Suspect,
    /// Heartbeats have timed out. The minion's replicas count as lost.
    Dead,
}

/// A minion's entry in the roster that clients receive.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MinionEntry {
    /// The minion's id.
    pub minion: MinionId,
    /// The registered addresses. A client on `host` tries the Unix socket before TCP.
    pub addresses: Vec<String>,
    /// The host name, for placement and display.
    pub host: String,
    /// The minion's liveness.
    pub liveness: Liveness,
    /// The identity that must answer at the addresses, once the minion has one.
    pub identity: Option<IdentityId>,
}

/// A minion's registration, sent at startup and whenever the master does not recognize it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registration {
    /// The file system id recorded on the disks; `None` if all are new.
    pub filesystem: Option<FilesystemId>,
    /// The minion id recorded on the disks; `None` if all are new.
    pub minion: Option<MinionId>,
    /// Advertised addresses in [`crate::wire::Address`] syntax: TCP first, then the Unix socket for
    /// local peers.
    pub addresses: Vec<String>,
    /// The host name.
    pub host: String,
    /// The rack, for placement; empty if not configured.
    pub rack: String,
    /// The build version, for display.
    pub build: String,
    /// The minion's disks.
    pub disks: Vec<DiskState>,
}

/// The master's reply to a registration.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Registered {
    /// The file system id, which the minion records on its disks.
    pub filesystem: FilesystemId,
    /// The minion id, which the minion records on its disks.
    pub minion: MinionId,
    /// Milliseconds between heartbeats.
    pub heartbeat_interval_ms: u32,
    /// Identifies this registration in heartbeats and reports. A later registration invalidates it.
    pub incarnation: u64,
    /// Keys and revocations, for a minion with an identity.
    pub access: Option<BlockAccess>,
}

/// The facts by which a minion of a secured file system admits requests.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockAccess {
    /// The keys that verify capabilities.
    pub keys: BlockKeys,
    /// The version of the list of revoked identities.
    pub revocations: u64,
    /// The revoked identities; `None` if the minion already has this version.
    pub revoked: Option<Vec<IdentityId>>,
}

/// The state of one data directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskState {
    /// The disk's id.
    pub disk: DiskId,
    /// The path, for display.
    pub path: String,
    /// The size of the underlying file system in bytes.
    pub bytes_total: u64,
    /// Bytes available for blocks: the free space minus the reserve.
    pub bytes_free: u64,
    /// Bytes of block files.
    pub bytes_used: u64,
    /// The number of blocks.
    pub blocks: u64,
    /// The reason why the disk is out of service, if it is.
    pub failed: Option<String>,
}

/// A minion's periodic liveness and status message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The sender.
    pub minion: MinionId,
    /// The incarnation of its registration.
    pub incarnation: u64,
    /// The minion's disks.
    pub disks: Vec<DiskState>,
    /// Milliseconds by which scrubbing is behind schedule.
    pub scrub_late_ms: u64,
    /// The local file system of each disk, where known. Disks on the same one share its free space.
    pub volumes: Vec<(DiskId, u64)>,
    /// Orders finished since the last acknowledged heartbeat.
    pub finished: Vec<Finished>,
    /// Replicas found damaged since the last acknowledged heartbeat. At most [`REPORT_PAGE_MAX`];
    /// later heartbeats carry the rest.
    pub changed: Vec<ReplicaState>,
    /// Blocks lost with a failed disk.
    pub lost: Vec<BlockId>,
    /// The version of [`BlockAccess::revoked`] that the minion enforces.
    pub revocations: u64,
    /// The work since the previous report, if one is due.
    pub activity: Option<ActivityReport>,
}

/// The facts about a minion that registration and heartbeat have no field for.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Description {
    /// The sender.
    pub minion: MinionId,
    /// The incarnation of its registration.
    pub incarnation: u64,
    /// Milliseconds since the start of its process.
    pub up_ms: u64,
    /// The disks that it empties, each with the reason why it waits.
    pub drains: Vec<(DiskId, Option<DrainObstacle>)>,
    /// Open blocks on those disks, which their writers should seal.
    pub open: Vec<BlockId>,
}

/// A minion's judgement of its disks, and the blocks that programs read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Observation {
    /// The sender.
    pub minion: MinionId,
    /// The incarnation of its registration.
    pub incarnation: u64,
    /// Its disks.
    pub disks: Vec<(DiskId, DiskNote)>,
    /// Open blocks on crawling disks, which their writers should seal.
    pub open: Vec<BlockId>,
    /// Copies that programs have read since the last observation.
    pub read: Vec<BlockId>,
}

/// The class and the speed of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskNote {
    /// Whether its class is fast, as that of an SSD.
    pub is_fast: bool,
    /// Whether the minion is still finding its blocks.
    pub is_starting: bool,
    /// Whether it is far slower than the other disks of its class, and gets no new blocks.
    pub crawls: bool,
    /// Whether a write or sync has been running for several seconds.
    pub hangs: bool,
}

/// Why a minion cannot empty a disk. It reports the greatest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum DrainObstacle {
    /// Some replicas cannot be read.
    Unreadable,
    /// Its other disks lack space.
    NoSpace,
}

/// The master's reply to a heartbeat.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeartbeatAnswer {
    /// Orders to execute. The master repeats each until it is reported finished.
    pub orders: Vec<Order>,
    /// Fenced sessions, whose appends the minion must reject. Listed while they have open blocks.
    pub fenced: Vec<SessionId>,
    /// Whether the minion must send a full block report.
    pub report: bool,
    /// Keys and revocations, for a minion with an identity.
    pub access: Option<BlockAccess>,
}

/// A page of a minion's block report. Pages are numbered from 0 and ordered by block id. A replica
/// missing from a complete report is not on the minion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// The sender.
    pub minion: MinionId,
    /// The incarnation of its registration.
    pub incarnation: u64,
    /// Number of this page.
    pub page: u32,
    /// Whether this is the last page.
    pub last: bool,
    /// Replicas in the order of block ids.
    pub replicas: Vec<ReplicaState>,
}

/// A command from the master to a minion. Orders are idempotent, but must never run after an order
/// with a higher (term, number) for the same block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Order {
    /// The leader's term.
    pub term: u64,
    /// The order's sequence number at the leader.
    pub number: u64,
    /// The block.
    pub block: BlockId,
    /// The operation.
    pub task: Task,
    /// Lets a copy read from its sources, or a compaction write to its chain.
    pub capability: Capability,
}

/// An operation on a block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Task {
    /// Seal the replica at this length: truncate, write the footer, and sync. A shorter replica is
    /// reported and left unchanged.
    Seal {
        /// The final length in payload bytes.
        length: u32,
    },
    /// Fence the block's dead writer and report the replica's length.
    Measure,
    /// Remove the replica.
    Drop {
        /// The placement version that this order ends ([`crate::block::BlockPlace::placement`]).
        placement: u32,
    },
    /// Free the whole pieces of a sealed block that lie in these ranges, or in those of earlier
    /// orders. Reads of them then fail with `Gone`. A damaged replica is reported and left
    /// unchanged.
    Punch {
        /// The number of this punch order for the block, starting at 1.
        count: u32,
        /// Sorted, disjoint payload ranges `[start, end)` of all permanently dead bytes, including
        /// those of earlier orders.
        ranges: Vec<(u32, u32)>,
    },
    /// Replicate a sealed block piece by piece from other minions, including its punched holes.
    /// Sync the copy and read it back from disk before reporting success.
    Copy {
        /// The session that wrote the block.
        session: SessionId,
        /// The sealed length in payload bytes.
        length: u32,
        /// Whether it restores a missing copy. An urgent copy yields less to programs than a move.
        urgent: bool,
        /// Source minions and their addresses, in order of preference. If empty, the minion only
        /// verifies its own replica and reports it if intact.
        sources: Vec<(MinionId, Vec<String>)>,
    },
    /// Concatenate these ranges into the order's new block, on a chain that starts at this minion.
    /// Report the resulting length.
    Compaction {
        /// The session that owns the new block.
        session: SessionId,
        /// The ranges to copy, from sealed blocks.
        sources: Vec<BlockRange>,
        /// The rest of the chain in write order, with addresses.
        chain: Vec<(MinionId, Vec<String>)>,
    },
    /// Build the shards of the order's stripe in memory, and serve them to their holders. This and the
    /// following tasks go only to a minion that has sent its [`Description`].
    Encode(Coding, StripeShape),
    /// Read all shards of the order's stripe from their holders, and compare them with the block.
    Verify(Coding),
    /// Like `Copy` for a shard of this length. Ranges that no minion has are decoded from other shards.
    Rebuild {
        /// Payload bytes.
        length: u32,
        /// As for `Copy`.
        urgent: bool,
    },
    /// Report the manifest of a shard that the master does not know.
    Describe,
}

/// The minions from which a compaction reads a block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockSources {
    /// The block.
    pub block: BlockId,
    /// The minions and their addresses, in order of preference.
    pub minions: Vec<(MinionId, Vec<String>)>,
    /// The authorization to read from them.
    pub capability: Capability,
}

/// The source of a stripe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Coding {
    /// The block.
    pub block: BlockId,
    /// Its sealed length.
    pub length: u32,
    /// Its dead ranges, as in [`Task::Punch`].
    pub holes: Vec<(u32, u32)>,
}

impl Task {
    /// Returns the task's name, for display.
    pub fn name(&self) -> &'static str {
        match self {
            Task::Seal { .. } => "seal",
            Task::Measure => "measure",
            Task::Drop { .. } => "drop",
            Task::Punch { .. } => "punch",
            Task::Copy { .. } => "copy",
            Task::Compaction { .. } => "rewrite",
            Task::Encode(..) => "encode",
            Task::Verify(_) => "verify",
            Task::Rebuild { .. } => "rebuild",
            Task::Describe => "describe",
        }
    }
}

/// A byte range of a block.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct BlockRange {
    /// The block.
    pub block: BlockId,
    /// The payload offset of the first byte.
    pub start: u32,
    /// The payload offset after the last byte.
    pub end: u32,
}

impl BlockRange {
    /// Returns the length in bytes.
    pub fn bytes(&self) -> u32 {
        self.end - self.start
    }
}

/// The result of an order.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finished {
    /// The order's term.
    pub term: u64,
    /// The order's number.
    pub number: u64,
    /// The block.
    pub block: BlockId,
    /// The replica's resulting state (`None` if there is no replica), or the error.
    pub outcome: Result<Option<ReplicaState>, String>,
}
