//! Types for consistency checks (`dfs check`): the master's block records and table audit results.

use crate::{
    cold::StripeId,
    id::{BlockId, InodeId, MinionId},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The maximum number of blocks in one reply.
pub const BLOCKS_PER_ANSWER_MAX: u32 = 256;

/// The maximum number of files in a block's record.
pub const USERS_SAMPLE: usize = 4;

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
    /// The files that reference the block, or [`USERS_SAMPLE`] of them.
    pub inodes: Vec<InodeId>,
}

/// The maximum number of ranges in one question about the gaps of a block.
pub const GAPS_PER_QUESTION_MAX: usize = 1024;

/// The maximum number of suspected blocks in one request for lost files.
pub const SUSPECTS_MAX: usize = 16_384;

/// One name of a file with bytes that no minion delivers.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LostFile {
    /// The block that lacks the bytes. A file recurs for each such block.
    pub block: BlockId,
    /// The block's stripe, if it is coded.
    pub stripe: Option<StripeId>,
    /// The file.
    pub inode: InodeId,
    /// Its path, or its former one; `None` if the master found no name.
    pub path: Option<Bytes>,
    /// Whether the present file lacks the bytes. Otherwise only a snapshot does.
    pub is_present: bool,
    /// Whether a minion that does not answer may still have them.
    pub is_awaited: bool,
}

/// The start of a page of lost files.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LossCursor {
    /// The first block.
    pub block: BlockId,
    /// The first of its files.
    pub inode: InodeId,
    /// The hard links of that file that earlier pages have.
    pub links: usize,
}

impl LossCursor {
    /// The start of the whole list.
    pub const FIRST: LossCursor = LossCursor {
        block: BlockId(0),
        inode: InodeId(0),
        links: 0,
    };
}

/// A page of the lost files, ordered by block and inode.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LostFiles {
    /// The files. A page can be empty before the end.
    pub files: Vec<LostFile>,
    /// The start of the next page, unless this is the last.
    pub next: Option<LossCursor>,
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
