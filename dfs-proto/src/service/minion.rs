//! The minion's RPC service: append to, sync, read and verify block replicas.

use crate::{
    block::{Capability, Piece, ReplicaState},
    checksum::Crc32c,
    error::BlockError,
    id::{BlockId, MinionId, SessionId},
    log::{StandbyCopy, StandbyFile},
    payload::{Gathered, Payload},
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A request to append to a block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    /// The writer's authorization.
    pub capability: Capability,
    /// The writer.
    pub session: SessionId,
    /// The block. The first append, at offset 0, creates it.
    pub block: BlockId,
    /// Contiguous pieces in block order; the first one's offset is the append position. An exact
    /// repeat is acknowledged again.
    ///
    /// Appends are pipelined on a connection, so one that starts beyond the end briefly waits for
    /// its predecessor. It then fails with `Gap`.
    pub pieces: Vec<Piece>,
    /// The pieces' bytes, concatenated.
    pub bytes: Payload,
    /// The rest of the chain, with addresses. The minion forwards the bytes to the next one while
    /// writing locally. A small append goes to all of them in parallel.
    pub chain: Vec<(MinionId, Vec<String>)>,
    /// Whether every minion in the chain must sync these and all earlier bytes before the reply.
    pub sync: bool,
    /// The timeout in milliseconds; it shrinks along the chain.
    pub timeout_ms: u32,
}

/// The acknowledgement of an append by this minion and the rest of the chain.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Appended {
    /// Payload bytes stored on all of these replicas.
    pub length: u32,
    /// Payload bytes synced on all of these replicas.
    pub synced: u32,
}

/// Whole pieces of a block.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockBytes {
    /// The pieces, contiguous, in block order.
    pub pieces: Vec<Piece>,
    /// The pieces' bytes, concatenated.
    pub bytes: Gathered,
}

/// The reply to a background read.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackgroundBytes {
    /// The pieces.
    pub read: BlockBytes,
    /// The time that the source took. The rest of the call's duration was the network's.
    pub took: Duration,
    /// Whether programs use the source, and so need a share of its link.
    pub is_busy: bool,
}

/// The punched ranges of a sealed block on one minion.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GivenUp {
    /// The number of the last completed punch order; 0 if there was none.
    pub count: u32,
    /// Sorted, disjoint payload ranges `[start, end)` of whole pieces.
    pub ranges: Vec<(u32, u32)>,
}

/// Options for verifying a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Look {
    /// Whether to read and verify every byte on disk. Otherwise only the file's existence, length
    /// and piece index are checked.
    pub read: bool,
    /// Whether to run without yielding to foreground I/O.
    pub hurry: bool,
}

/// The result of verifying a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Looked {
    /// The replica's state, including newly found damage. The minion also reports that damage to
    /// the master.
    pub replica: ReplicaState,
    /// The checksum of the unpunched payload, if all of it was read and is intact. Replicas with
    /// equal lengths and holes have equal checksums.
    pub payload: Option<Crc32c>,
}

/// The maximum number of replicas in one reply of [`Minion::held`].
pub const HELD_PER_ANSWER_MAX: u32 = 4096;

/// The maximum number of ranges in one call of [`Minion::read_ranges`].
pub const RANGES_MAX: usize = 32;

/// A change of a running minion's disks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskChange {
    /// Takes a directory into service. It needs the minion's marker, or the file `accepted`.
    Add,
    /// Begins or ends the move of its replicas to the minion's other disks.
    Drain(bool),
    /// Forgets the directory and closes its files. Deletes nothing.
    Remove,
}

/// Why a minion has not changed a disk.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DiskRefusal {
    /// The minion does not see the directory, as when a mount has not reached its namespace.
    Unseen,
    /// The reason, as a clause.
    Declined(String),
}

/// The calls that clients and other minions make to a minion.
#[tarpc::service(derive = [Serialize, Deserialize])]
pub trait Minion {
    /// Appends locally and down the chain. Returns when every replica has the bytes.
    async fn append(append: Append) -> Result<Appended, BlockError>;

    /// Syncs the local replica up to at least `end`. Fails with `Short` if the replica is shorter.
    async fn sync(capability: Capability, block: BlockId, end: u32) -> Result<(), BlockError>;

    /// Returns the whole pieces that cover payload range `[start, end)`; they may extend beyond
    /// both ends. A request spans at most 1 MiB plus two pieces.
    async fn read(
        capability: Capability,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Result<BlockBytes, BlockError>;

    /// Returns the length and state of the local replica.
    async fn measure(capability: Capability, block: BlockId) -> Result<ReplicaState, BlockError>;

    /// Returns this minion's id; `None` before its first registration.
    async fn whoami() -> Option<MinionId>;

    /// Returns the punched ranges of a sealed block, for a minion that copies it.
    async fn given_up(capability: Capability, block: BlockId) -> Result<GivenUp, BlockError>;

    /// Verifies a replica from its file, bypassing memory. The call queues with other background
    /// work, so it needs a deadline of minutes.
    async fn look(capability: Capability, block: BlockId, look: Look)
    -> Result<Looked, BlockError>;

    /// Lists at most `limit` local replicas after block `after`, ordered by id.
    async fn held(
        capability: Capability,
        after: BlockId,
        limit: u32,
    ) -> Result<Vec<ReplicaState>, BlockError>;

    /// Describes this minion's standby copy of the master's log, if it has one.
    async fn standby() -> Result<Option<StandbyCopy>, BlockError>;

    /// Reads at most 256 KiB of a standby copy's file at `offset`. Returns no bytes at the end of
    /// the file.
    async fn read_standby(file: StandbyFile, offset: u64) -> Result<Payload, BlockError>;

    /// Opens a new link to another minion, as a write chain would. The error describes the failure.
    /// Without addresses, the minion tries its own disks. With the id 0, it wakes a slow one at most hourly.
    async fn probe(minion: MinionId, addresses: Vec<String>) -> Result<(), String>;

    /// The highest lineage of a group that this minion has followed, or 0.
    async fn lineage() -> Result<u64, BlockError>;

    /// Names the caller's address to a minion that has lost its master.
    async fn summon(master: String) -> Result<(), BlockError>;

    /// The address of the master that this minion follows, if it has moved.
    async fn master() -> Result<Option<String>, BlockError>;

    /// Like `read`, for at most [`RANGES_MAX`] ranges with 1 MiB in all. Fails if one of them does.
    async fn read_ranges(
        capability: Capability,
        block: BlockId,
        ranges: Vec<(u32, u32)>,
    ) -> Result<Vec<BlockBytes>, BlockError>;

    /// Changes the disk at a path while the minion serves.
    async fn change_disk(path: String, change: DiskChange) -> Result<(), DiskRefusal>;

    /// The offsets at which the data shards of a coded block begin, each with its holder. A read from that
    /// minion takes no second hop.
    async fn cuts(
        capability: Capability,
        block: BlockId,
    ) -> Result<Vec<(u32, MinionId)>, BlockError>;

    /// Like `read`, within the share of the disk that background work has.
    async fn read_in_background(
        capability: Capability,
        block: BlockId,
        start: u32,
        end: u32,
    ) -> Result<BackgroundBytes, BlockError>;

    /// Whether this minion lacks bytes of each range, which has at most 1 MiB. It tries the bytes of a
    /// damaged replica, and of any other form only if it `reads`.
    async fn gaps(
        block: BlockId,
        ranges: Vec<(u32, u32)>,
        reads: bool,
    ) -> Result<Vec<bool>, BlockError>;

    /// Refuses all further appends to a redo block, syncs it, and lists its verified pieces from offset
    /// `from` on. A minion that is_previous lacks this call.
    async fn fence(block: BlockId, from: u32) -> Result<Vec<Piece>, BlockError>;
}
