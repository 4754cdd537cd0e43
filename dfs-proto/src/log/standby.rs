//! Messages that replicate the master's log and snapshot to standby minions for disaster recovery.
//!
//! The minion pulls: it reports its position and receives the next part. The master thus knows each
//! copy's lag and repeats a lost reply.

use crate::{
    id::{FilesystemId, MinionId},
    log::record::Spot,
    payload::Payload,
};
use dfs_trust::Receipt;
use serde::{Deserialize, Serialize};

/// The maximum number of log or snapshot bytes in one reply.
pub const STANDBY_PART_MAX: u32 = 256 << 10;

/// A position in a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StreamSpot {
    /// The snapshot's number, assigned by the master.
    pub stream: u64,
    /// The byte offset in the snapshot.
    pub offset: u64,
}

/// The contents and position of a standby copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Kept {
    /// The epoch of the last master that the copy followed.
    pub epoch: u64,
    /// The log index of the snapshot; 0 until one has arrived.
    pub snapshot: u64,
    /// The snapshot's size in bytes.
    pub snapshot_bytes: u64,
    /// The oldest stored segment.
    pub oldest: u32,
    /// The copy has every record before this position.
    pub end: Spot,
    /// Checksum of the last complete record.
    pub chain: u32,
    /// Index of the last complete entry; 0 before the first.
    pub index: u64,
    /// Bytes of a partly received record after `end`.
    pub beyond: u32,
    /// Bytes of log stored.
    pub log_bytes: u64,
    /// The position of a snapshot transfer in progress.
    pub arriving: Option<StreamSpot>,
}

/// The synced end of a master's log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogEnd {
    /// The master's epoch.
    pub epoch: u64,
    /// The position after the last record.
    pub end: Spot,
    /// Checksum of that record.
    pub chain: u32,
    /// The log has all entries up to this index.
    pub index: u64,
}

impl LogEnd {
    /// The bytes that a receipt signs.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("encoding into memory cannot fail")
    }
}

impl Kept {
    /// The end of the copied log.
    pub fn log_end(&self) -> LogEnd {
        LogEnd {
            epoch: self.epoch,
            end: self.end,
            chain: self.chain,
            index: self.index,
        }
    }
}

/// A master's proof that its log once reached a position (T11). Minions store it on disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LogReceipt {
    /// The position.
    pub reached: LogEnd,
    /// The authority's HMAC of it.
    pub proof: Receipt,
}

impl LogReceipt {
    /// An upper bound of the encoded size.
    pub const BYTES_MAX: usize = 128;

    /// The stored form.
    pub fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(self).expect("encoding into memory cannot fail")
    }

    /// Parses the stored form, without verifying it.
    pub fn decode(bytes: &[u8]) -> Option<LogReceipt> {
        postcard::from_bytes(bytes).ok()
    }
}

/// A minion's request for the next part of its standby copy.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StandbyRequest {
    /// The requesting minion.
    pub minion: MinionId,
    /// The incarnation of its registration.
    pub incarnation: u64,
    /// The state of its copy; `None` if it has no usable one.
    pub have: Option<Kept>,
    /// The last receipt that came with the log.
    pub receipt: Option<LogReceipt>,
}

/// A part of a snapshot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The log index of the snapshot.
    pub index: u64,
    /// The segment with the next entry; the snapshot makes older segments obsolete.
    pub oldest: u32,
    /// The stream and offset of these bytes.
    pub at: StreamSpot,
    /// Bytes of the row stream described in dfs-meta/src/tables/txn/image.rs.
    pub bytes: Payload,
    /// Whether this is the last part.
    pub last: bool,
}

/// The master's reply to a [`StandbyRequest`] request.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StandbyReply {
    /// There is no new data; the minion polls again.
    Nothing,
    /// Other minions hold the standby copies; this minion must delete its own.
    Others,
    /// The next raw segment bytes of the log.
    Log {
        /// The master's epoch.
        epoch: u64,
        /// The existing copy is void: it belongs to another log, or is too far behind.
        anew: bool,
        /// The position of the bytes; offset 0 starts a new segment.
        at: Spot,
        /// The bytes; at offset 0 they include the whole segment header.
        bytes: Payload,
        /// The receipt of a secured master.
        receipt: Option<LogReceipt>,
    },
    /// The next part of a snapshot.
    Snapshot {
        /// The master's epoch.
        epoch: u64,
        /// The part.
        part: SnapshotPart,
    },
}

/// The description of a standby copy, for recovery.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StandbyCopy {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The copy's contents and position.
    pub kept: Kept,
    /// Milliseconds since the last contact with the master.
    pub age_ms: u64,
    /// The reason why the copy is unusable, if known.
    pub damage: Option<String>,
}

/// A file of a standby copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StandbyFile {
    /// The snapshot.
    Snapshot,
    /// A segment of the log.
    Segment(u32),
    /// The latest [`LogReceipt`] in its stored form; empty if there is none.
    Receipt,
}

/// The status of a standby copy, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StandbyStatus {
    /// The minion that holds the copy.
    pub minion: MinionId,
    /// The minion's host.
    pub host: String,
    /// Whether the copy can recover a master: it has a snapshot and the log after it.
    pub whole: bool,
    /// The number of synced log entries that the copy lacks.
    pub behind: u64,
    /// The age of the oldest missing entry, in milliseconds.
    pub behind_ms: u64,
    /// The copy's size in bytes.
    pub bytes: u64,
}

/// A part of a backup.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupPart {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The part.
    pub part: SnapshotPart,
}
