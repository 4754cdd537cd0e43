//! Types for consistency checks (`dfs check`): the master's block records and table audit results.

use crate::id::{BlockId, InodeId, MinionId};
use serde::{Deserialize, Serialize};

/// The maximum number of blocks in one reply.
pub const BLOCKS_PER_ANSWER_MAX: u32 = 256;

/// The state of a replica in the master's tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// The block is open, or the replica is not yet confirmed to have the block's end.
    Writing,
    /// The replica is a complete copy.
    Whole,
    /// The replica does not count as a copy and will be removed.
    Lost,
}

/// The master's record of a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaRecord {
    /// The minion that holds the replica.
    pub minion: MinionId,
    /// The replica's state.
    pub standing: Standing,
}

/// The master's record of a block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockRecord {
    /// The block.
    pub block: BlockId,
    /// The final length, once the block is sealed.
    pub sealed: Option<u32>,
    /// Whether the block is unreferenced and marked for garbage collection.
    pub goes: bool,
    /// For an open block: the end of the last range that a file references.
    pub named_end: u32,
    /// The number of punch decisions so far.
    pub punched: u32,
    /// The version of the replica set.
    pub placement: u32,
    /// The current target number of copies.
    pub copies: u32,
    /// The replicas.
    pub replicas: Vec<ReplicaRecord>,
    /// Minions with a pending order for the block; their replicas may change.
    pub ordered: Vec<MinionId>,
    /// Some of the files that reference the block.
    pub inodes: Vec<InodeId>,
}

/// A request to start or poll a table check.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TablesCheckRequest {
    /// The run to poll; `None` starts one, or joins the run in progress.
    pub run: Option<u64>,
    /// Whether to fix repairable faults at the end of the run.
    pub repair: bool,
    /// Whether to run without yielding to foreground work.
    pub hurry: bool,
}

/// An inconsistency in the tables.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TableFault {
    /// The description, in one sentence.
    pub what: String,
    /// Whether the audit can fix the fault.
    pub fixable: bool,
}

/// The progress of a table check.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TablesCheck {
    /// The run's id.
    pub run: u64,
    /// Rows checked so far.
    pub rows: u64,
    /// The estimated total of inode, block and extent rows.
    pub of: u64,
    /// Whether the run has finished.
    pub ended: bool,
    /// The faults found, up to a limit; final once the run has finished.
    pub faults: Vec<TableFault>,
    /// Whether `faults` was truncated.
    pub more: bool,
    /// The number of fixes applied; only another run confirms them.
    pub fixed: u64,
    /// The error that stopped the check, if any.
    pub failure: Option<String>,
}
