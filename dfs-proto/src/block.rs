//! Block types shared by client, master and minions: pieces, replica state, placement and copy
//! counts.

use crate::{
    checksum::Crc32c,
    id::{BlockId, InodeId, MinionId},
};
use bytes::Bytes;
use dfs_trust::IdentityId;
use serde::{Deserialize, Serialize};

/// The master's authorization for requests to a minion: an encoded [`dfs_trust::Capability`].
/// Opaque to clients, and empty unless the file system is secured.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Capability(pub Bytes);

impl Capability {
    /// The block that a capability for inspection names. It stands for all blocks of a minion.
    pub const ALL_BLOCKS: BlockId = BlockId(0);

    /// Holds the position of a replica whose minion has no identity yet.
    pub const UNIDENTIFIED: IdentityId = IdentityId(0);
}

impl std::fmt::Debug for Capability {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(if self.0.is_empty() { "none" } else { "***" })
    }
}

/// The maximum number of copies in a policy.
pub const COPIES_MAX: u32 = 16;

/// The copy counts for each block: either a directory's policy, or the achievable part of it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct Copies {
    /// The target count, if enough minions can take a replica.
    pub wanted: u32,
    /// The minimum count; nothing is written with fewer copies.
    pub least: u32,
}

impl Copies {
    /// Clamps both counts to the number of minions, and to at least one.
    pub fn on(self, minions: usize) -> Copies {
        let minions = u32::try_from(minions).unwrap_or(u32::MAX).max(1);
        let wanted = self.wanted.clamp(1, minions);
        Copies {
            wanted,
            least: self.least.clamp(1, wanted),
        }
    }
}

/// One checksummed record of a block, without its bytes.
///
/// The writer sends it with the bytes, the minion stores it in the piece's header, and the reader
/// gets it back. The writer's checksum thus protects the bytes end to end.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Piece {
    /// Offset in the block's payload of the first byte.
    pub block_offset: u32,
    /// Payload bytes, 1 to [`crate::extent::PIECE_BYTES_MAX`].
    pub len: u32,
    /// Checksum of the payload.
    pub crc: Crc32c,
    /// The file that the bytes were written to.
    pub inode: InodeId,
    /// The offset in that file.
    pub file_offset: u64,
    /// The writer's sequence number for the piece, so that a lost namespace can be rebuilt in
    /// order. In a redo block, it is the [mark](crate::session::redo::mark) of a commit.
    pub sequence: u64,
}

impl Piece {
    /// Returns the block offset after the last byte. On overflow from untrusted input it saturates
    /// at an offset that no block reaches.
    pub fn block_end(&self) -> u32 {
        self.block_offset.saturating_add(self.len)
    }
}

/// A block's replica locations and sealed length.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BlockPlace {
    /// The block.
    pub block: BlockId,
    /// The minions with a replica; for an open block, the chain in write order.
    pub replicas: Vec<MinionId>,
    /// The final length, once the block is sealed.
    pub sealed: Option<u32>,
    /// The version of `replicas`. An order to drop a replica names the version that it ends.
    pub placement: u32,
    /// The capability to present to the minions.
    pub capability: Capability,
}

/// The state of one replica, as its minion reports it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplicaState {
    /// The block.
    pub block: BlockId,
    /// Payload bytes stored.
    pub length: u32,
    /// Payload bytes synced to disk.
    pub synced: u32,
    /// Whether the replica is sealed at `length`.
    pub sealed: bool,
    /// Whether the replica has known damage.
    pub damaged: bool,
    /// The number of the last completed punch order; 0 before the first.
    pub punched: u32,
}
