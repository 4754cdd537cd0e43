//! The commands that the master's log carries, and their outcomes.
//!
//! A command contains the time, the new ids and the minions that the leader chose. Applying it
//! reads no clock and no random source (N1). Add new variants at the end: the log stores the
//! variant index.

pub use crate::{
    blocks::{
        fragmentation::{MarkChange, Move, Visit},
        retained::BackupChange,
        seal::Measured,
        shards::ReplicaNews,
    },
    cold::ColdChange,
    fsck::Fix,
    identity::TrustChange,
    machines::MachinesChange,
    quota::defaults::QuotaRuleChange,
    snapshots::{SnapshotChange, turns::JobStep},
    tables::{
        level::Level,
        rows::{PositionRow as Position, UseId, Wants},
    },
    volumes::change::{Claim, VolumeChange},
};
use dfs_proto::{
    block::Copies,
    change::{Change, Changed, Ticket},
    error::FsError,
    id::{BlockId, FilesystemId, InodeId, MinionId, SessionId},
    minion::Registration,
    service::{Actor, AuditEntry},
    session::{acquire::Intent, batch::Deferred},
    time::Timestamp,
    view::Limits,
};
use dfs_proto::{
    change::{FileCommit, Make},
    name::Name,
    session::late::{Late, Stamp},
};
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// One operation with its timestamp.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Command {
    /// The leader's clock when it accepted the change.
    pub now: Timestamp,
    /// The operation.
    pub act: Act,
}

/// The ids and decisions that the leader adds to a client's change.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Grant {
    /// Nothing is needed.
    #[default]
    Nothing,
    /// A fresh id for the inode that `Make` creates.
    Inode(InodeId),
    /// The block that `Allocate` creates.
    Block {
        /// A fresh block id.
        block: BlockId,
        /// The chain of minions, in write order.
        replicas: Vec<MinionId>,
        /// The copy counts that currently apply to the block.
        copies: Copies,
        /// The copies that the block's files want.
        wants: Wants,
    },
    /// The `Commit` refills a truncated file or was deferred, and may exceed quota limits.
    Refill,
    /// A fresh id for the inode that `Make` creates, whose changes the session may defer.
    Deferring(InodeId),
    /// The fresh inode ids for `LeaseIds`.
    Ids(Range<u64>),
    /// The `Rename` opens this regular file, if it moves it. Needs format level 13.
    Open(InodeId),
    /// Like `Inode` or `Deferring`, for a `Make` that must follow deferred changes. Needs format level 14.
    Following {
        /// The fresh id.
        inode: InodeId,
        /// Whether the session may defer changes of the inode.
        deferring: bool,
        /// The number of the last of those changes.
        after: u64,
    },
}

/// An operation on the tables.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Act {
    /// Creates an empty file system with a root directory; the first command of a log. Returns
    /// `Done`, also if this file system already exists.
    Format {
        /// The file system's id.
        filesystem: FilesystemId,
        /// Owner of the root directory.
        uid: u32,
        /// Group of the root directory.
        gid: u32,
        /// Permission bits of the root directory.
        mode: u16,
    },
    /// Increments the epoch, which prefixes the ids that the new leader allocates (N6). Returns
    /// `EpochBegun`.
    BeginEpoch {
        /// The index of the log's last command at startup.
        log_end: u64,
    },
    /// Applies a session's change. Returns `Changed`.
    Change {
        /// Identifies the session and the request.
        ticket: Ticket,
        /// The requested change.
        change: Change,
        /// The leader's additions.
        grant: Grant,
    },
    /// Opens a session. Returns `Done`.
    OpenSession {
        /// A fresh session id.
        session: SessionId,
        /// The client's host, for display.
        host: String,
        /// The client's purpose, for display.
        purpose: String,
    },
    /// Ends an expired or fenced session and closes its handles. Its open blocks wait for
    /// `SealMeasured`. Ignores an unknown session. Returns `Done`.
    EndSession {
        /// The session.
        session: SessionId,
    },
    /// Registers a minion. Returns `Registered`.
    RegisterMinion(Registration),
    /// Seals a block from its replicas' measured lengths, if its writer is gone or no replica
    /// reaches its sealed length. Returns `Sealed`.
    SealMeasured {
        /// The block.
        block: BlockId,
        /// The lengths of the replicas that responded.
        measured: Vec<Measured>,
        /// Whether the remaining replicas have timed out and count as lost.
        waited: bool,
    },
    /// Records changes of replica state, ignoring unknown replicas. Returns `Done`.
    Replicas(Vec<(BlockId, MinionId, ReplicaNews)>),
    /// Runs one bounded step of garbage collection on rows of removed files and on unused blocks.
    /// Returns `Collected`.
    CollectGarbage {
        /// Blocks that became unused after this time stay, because readers may have just located
        /// them.
        before: Timestamp,
        /// Maximum blocks to process.
        blocks_max: u32,
        /// Maximum extent, handle and reply rows to delete.
        rows_max: u32,
    },
    /// Sets, changes or removes a directory's quota. Returns `Done`.
    Quota {
        /// The directory.
        directory: InodeId,
        /// The limits; `None` removes the quota.
        limits: Option<Limits>,
    },
    /// Runs one bounded step of recounting after a quota change, and of propagating policies.
    /// Returns `Counted`.
    Count {
        /// Maximum directory entries and file extents to visit.
        entries_max: u32,
    },
    /// Decides which dead ranges of blocks to punch. Skips blocks that are unsettled or not
    /// fragmented. Returns `Done`.
    Punch {
        /// Blocks that have been fragmented for long enough.
        blocks: Vec<BlockId>,
    },
    /// Records that minions have punched each block up to this decision number. Returns `Done`.
    Punched(Vec<(BlockId, u32)>),
    /// Runs one step of moving the live bytes of fragmented blocks to a new block. Returns
    /// `Swapped`.
    Compaction {
        /// The new block.
        block: BlockId,
        /// The session that owns the new block; no client has this id.
        session: SessionId,
        /// The step.
        step: CompactionStep,
    },
    /// Starts or stops draining a minion. Returns `Done`.
    DrainMinion {
        /// The minion.
        minion: MinionId,
        /// Whether to drain it.
        drains: bool,
    },
    /// Removes a minion; its replicas no longer count. Returns `Done`.
    RemoveMinion {
        /// The minion.
        minion: MinionId,
    },
    /// Applies an audit's fixes, skipping outdated ones. Returns `Done`.
    Fix(Vec<Fix>),
    /// The first command after recovery from a copy that may lack the log's tail. Skips all ids
    /// that the tail may have allocated. Returns `EpochBegun`.
    Recover {
        /// The index of the copy's last command.
        log_end: u64,
        /// Epochs to skip: more than can have begun since the copy.
        epochs: u64,
        /// Minion ids to skip.
        minions: u32,
    },
    /// Sets or removes a directory's own policy. Returns `Done`.
    Policy {
        /// The directory.
        directory: InodeId,
        /// The copy counts for the subtree; `None` removes the policy.
        copies: Option<Copies>,
    },
    /// Marks open files as overtaken by another session's writes (`true`), or clears the mark.
    /// Returns `Done`.
    Overtaken(Vec<(SessionId, InodeId)>, bool),
    /// Reserves 32-bit inode ids for this leader; later leaders skip them (N6). Returns `Done`.
    ReserveInodes {
        /// The first id that stays unreserved.
        until: u64,
    },
    /// Advances the number of the block keys. Returns `Done`.
    RotateKeys {
        /// One step leaves current capabilities valid; two steps expire them all.
        steps: u64,
    },
    /// Gives a session to an identity (T3). Returns `Done`.
    OwnSession(SessionId, IdentityId),
    /// Gives a minion number to an identity (T3). Returns `Done`.
    OwnMinion(MinionId, IdentityId),
    /// Changes identities or the protection, with an audit entry. Returns `Audited`.
    Trust(Actor, TrustChange),
    /// Applies a session's deferred changes, all or none. Returns `Changed` with `Committed`.
    Batch(Ticket, Vec<Deferred>),
    /// Changes snapshots or old versions, or advances an undo. Returns `Done`.
    Snapshots(SnapshotChange),
    /// Marks a silent session as dormant (`true`), or as awake again. Returns `Done`.
    Dormant(SessionId, bool),
    /// Records that a session uses short leases. Returns `Done`.
    ShortenLeases(SessionId),
    /// Opens the inodes of an acquisition that still have a name. Returns `Changed` with `Held`.
    Hold(Ticket, Intent, Vec<InodeId>),
    /// Changes maintenance times, stored tokens, schedules or the event log.
    Machines(MachinesChange),
    /// Takes a session's leases, or delivers the late changes that it sends. Returns `Done`.
    Late(SessionId, LateChange),
    /// Begins a chapter of the history (M16). Returns `Done`.
    BeginChapter {
        /// The last entry with commands of earlier leaders.
        after: u64,
        /// The random number of the leader's process.
        process: u64,
    },
    /// Changes stripes or their settings. Returns `Done`.
    Cold(ColdChange),
    /// Makes all later commands bounded (N14). Needs format level 8. Returns `Done`.
    Bound,
    /// Continues a `SealMeasured` at this reference to its block. Returns `Sealed`.
    SealFrom(UseId, Vec<Measured>),
    /// Advances the undo or clone with this token. Needs `Bound`. Returns `Done`.
    Job(u64, JobStep),
    /// Enables the rules of a format level from 10 on, and implies `Bound`. Returns `Done`.
    Level(Level),
    /// Changes a directory's part in default quotas. Needs format level 11. Returns `Done`.
    QuotaRule(InodeId, QuotaRuleChange),
    /// Changes the marks of scattered stretches. Needs format level 12. Returns `Done`.
    Marks(MarkChange),
    /// Records a dormant session's hours of silence. Needs format level 12. Returns `Done`.
    Silent(SessionId, u32),
    /// Changes the blocks that backups retain. Needs format level 14. Returns `Done`.
    Backup(BackupChange),
    /// Changes the volume of a directory. Needs format level 15. Returns `Done`.
    Volume(InodeId, VolumeChange),
}

/// A step on the way of late changes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LateChange {
    /// Refuses the session's changes until it resumes.
    Lapse,
    /// Applies the groups before the first one that meets newer work.
    Apply(Box<Late>),
    /// Stores the other changes for their writers.
    SetAside(Box<Delivery>),
    /// Like `Lapse`, and the session loses its locks on this file.
    TakeLocks(InodeId),
    /// Logs these commits of the session's redo block, and seals it. Needs format level 15.
    Replay(BlockId, Vec<dfs_proto::session::redo::Record>),
}

/// The files that stand for late changes which are set aside.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// The request, without its steps and places.
    pub late: Late,
    /// The numbers of the first and the last step.
    pub numbers: (u64, u64),
    /// The name of the directory of conflicts.
    pub top: Name,
    /// The new folders in that directory.
    pub folders: Vec<Folder>,
    /// Fresh inode ids.
    pub ids: Vec<Range<u64>>,
}

/// One writer's part of a [`Delivery`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Folder {
    /// The folder's name.
    pub name: Name,
    /// The writer's user and group.
    pub owner: (u32, u32),
    /// A sentence for the alarm.
    pub summary: String,
    /// The content, each directory before its entries.
    pub items: Vec<Item>,
}

/// An inode in a [`Folder`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Item {
    /// The names below the folder.
    pub path: Vec<Name>,
    /// The kind of inode.
    pub what: Make,
    /// The permission bits.
    pub mode: u16,
    /// The owner and the group.
    pub owner: (u32, u32),
    /// The modification time.
    pub mtime: Timestamp,
    /// The file on which the commits build, and whether the writer may read it.
    pub base: Option<(Stamp, bool)>,
    /// The late bytes.
    pub commits: Vec<FileCommit>,
}

/// A step of a compaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CompactionStep {
    /// Allocates the new block on this chain, with these wanted copies.
    Begin(Vec<MinionId>, Wants),
    /// Seals the new block at this length once all bytes are copied.
    End(u32),
    /// Points extents at the new block once every replica is whole.
    Swap(Vec<Move>),
    /// Like `Swap`, for one step's references from this one on. Returns `SwappedUntil` if some remain.
    SwapFrom(Vec<Move>, Option<UseId>),
}

/// The result of applying a command.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "outcomes are short-lived, and nearly all are the large variant"
)]
pub enum Outcome {
    /// Success without a value.
    Done,
    /// The new epoch: the upper bits of the ids that its leader allocates.
    EpochBegun(u64),
    /// The reply to a session's change.
    Changed {
        /// The log entry that applied the change; for a retry, the original entry.
        index: u64,
        /// The reply.
        answer: Result<Changed, FsError>,
    },
    /// The minion is registered.
    Registered {
        /// The minion's id.
        minion: MinionId,
        /// The number of times that the minion has registered.
        incarnation: u64,
    },
    /// The length at which the block is sealed now; `None` when it still waits for replicas.
    Sealed(Option<u32>),
    /// The files whose extents moved.
    Swapped(Vec<InodeId>),
    /// Those files, and the reference at which the swap continues.
    SwappedUntil(Vec<InodeId>, UseId),
    /// The command has done one step of its work. The leader proposes this act for the rest (N14).
    Unfinished(Box<Act>),
    /// The result of a garbage collection step.
    Collected {
        /// Blocks that minions must now drop.
        blocks: Vec<BlockId>,
        /// Whether the step reached its limit, so that work remains.
        more: bool,
    },
    /// The result of a counting step.
    Counted {
        /// Whether the step reached its limit, so that work may remain.
        more: bool,
    },
    /// The entry that the command added to the audit log.
    Audited(AuditEntry),
    /// The command was refused, for example because it names another file system.
    Refused(FsError),
}

impl Command {
    /// Whether the log must be synced before this command is acknowledged, in every sync mode.
    pub fn must_sync(&self) -> bool {
        match &self.act {
            Act::Format { .. }
            | Act::BeginEpoch { .. }
            | Act::BeginChapter { .. }
            | Act::ReserveInodes { .. }
            | Act::RotateKeys { .. }
            | Act::Recover { .. }
            | Act::RegisterMinion(_)
            | Act::OwnMinion(..)
            | Act::DrainMinion { .. }
            | Act::RemoveMinion { .. }
            | Act::SealMeasured { .. }
            | Act::SealFrom(..)
            | Act::Bound
            | Act::Level(_)
            | Act::CollectGarbage { .. }
            | Act::Quota { .. }
            | Act::QuotaRule(..)
            | Act::Policy { .. }
            | Act::Trust(..)
            | Act::Machines(_)
            | Act::Cold(_)
            | Act::Backup(_)
            | Act::Volume(..)
            | Act::Late(..)
            | Act::Fix(_) => true,
            Act::Change { change, .. } => {
                matches!(change, Change::Sync | Change::Commit { durable: true, .. })
            }
            Act::Snapshots(change) => {
                matches!(
                    change,
                    SnapshotChange::Snapshot | SnapshotChange::Retain(_) | SnapshotChange::Pin(_)
                ) || matches!(change, SnapshotChange::Space(change) if change.is_setting())
            }
            // The next leader must wait for the leases that the session is about to get.
            Act::Dormant(_, dormant) => !dormant,
            Act::Batch(..)
            | Act::Hold(..)
            | Act::Job(..)
            | Act::OpenSession { .. }
            | Act::OwnSession(..)
            | Act::ShortenLeases(_)
            | Act::EndSession { .. }
            | Act::Replicas(_)
            | Act::Count { .. }
            | Act::Punch { .. }
            | Act::Punched(_)
            | Act::Overtaken(..)
            | Act::Marks(_)
            | Act::Silent(..)
            | Act::Compaction { .. } => false,
        }
    }
}
