//! A mount's subscription to the changes of the inodes that its programs watch.

use crate::{id::InodeId, time::Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most inodes of one subscription.
pub const WATCHED_MAX: usize = 65_536;

/// The most inodes that one request adds.
pub const ADDED_MAX: usize = 2048;

/// Edits a subscription, and asks for its changes. A subscription without inodes ends.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Watch {
    /// The number of replies that the client has processed. Zero begins a new subscription.
    pub number: u64,
    /// The watchers know of all changes before this time.
    pub since: Timestamp,
    /// The inodes to add.
    pub added: Vec<InodeId>,
    /// A time before their watches began. `None` continues the watches of an earlier subscription.
    pub added_since: Option<Timestamp>,
    /// The inodes to remove.
    pub removed: Vec<InodeId>,
    /// The client's root. The master sets this.
    pub root: InodeId,
}

/// Changes that other sessions have made.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Notices {
    /// The changed inodes, by their paths from the client's root. The root itself is `.`.
    pub paths: Vec<Bytes>,
    /// The watched inodes that have lost their last name.
    pub unnamed: Vec<InodeId>,
    /// The time until which all changes are reported; `None` if more are waiting.
    pub until: Option<Timestamp>,
}
