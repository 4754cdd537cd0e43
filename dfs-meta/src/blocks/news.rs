//! The changes of a replica or shard that the leader logs.

use serde::{Deserialize, Serialize};

/// A state change of one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ReplicaNews {
    /// The replica is sealed at this length, whole and synced.
    Sealed {
        /// Payload bytes.
        length: u32,
    },
    /// The replica is unusable: shorter than the sealed length, or damaged below it.
    Worthless,
    /// The minion lacks the replica: its disk failed, or it never received the data.
    Lost,
    /// The minion removed the replica in response to a drop order.
    Dropped {
        /// The placement version in the order.
        placement: u32,
    },
    /// The minion copied the replica from its peers. It is sealed at this length, whole, synced and
    /// read back.
    Copied {
        /// Payload bytes.
        length: u32,
    },
    /// The block has enough other replicas, or this one is damaged and others are intact.
    Surplus {
        /// The placement version on which the decision was based.
        placement: u32,
    },
}
