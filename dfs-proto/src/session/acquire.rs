//! Messages that save a client round trips and transfers, such as one request that opens and leases many
//! inodes.

use crate::{
    attr::Attr,
    id::{InodeId, MinionId},
    name::Name,
    time::Timestamp,
    view::{Content, Listing},
};
use serde::{Deserialize, Serialize};

/// The maximum number of inodes in one acquisition.
pub const ACQUIRED_MAX: u32 = 512;

/// The maximum number of files in one revalidation.
pub const REVALIDATED_MAX: usize = 4096;

/// The purpose of an acquisition.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Intent {
    /// Open the regular files, and lease all inodes for reading.
    Read,
    /// Open all inodes with their write leases, for deferred changes.
    Change,
}

/// Asks for a directory and its entries. The master omits those that other sessions are using.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Acquisition {
    /// The purpose.
    pub intent: Intent,
    /// The directory in which the session works.
    pub directory: InodeId,
    /// The entry that it needs first.
    pub name: Option<Name>,
    /// Another directory in which it has just worked. The acquisition then extends to the tree that
    /// contains both.
    pub previous: Option<InodeId>,
    /// The number of inodes, at most [`ACQUIRED_MAX`].
    pub most: u32,
    /// The client's root. The master enforces this field and the next from the client's rights.
    pub root: InodeId,
    /// Whether to omit the inodes of root's user and group.
    pub squash: bool,
}

/// One inode of the reply. The session must close it if it `is_open`, even without a lease.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Acquired {
    /// The attributes.
    pub attr: Attr,
    /// Whether the session now holds the inode open.
    pub is_open: bool,
    /// Whether the session may cache this item.
    pub leased: bool,
    /// The number of the write lease, if the session may defer changes.
    pub writes: Option<u64>,
    /// The directory of the nearest quota that counts the inode.
    pub quota: Option<InodeId>,
    /// A leased directory, and the inode's name there.
    pub place: Option<(InodeId, Name)>,
    /// The content of an open file, if it fits into the reply.
    pub content: Option<Content>,
    /// All entries of a directory, if they fit into the reply.
    pub listing: Option<Listing>,
}

/// The most entries in the reply to a survey. It omits a larger directory.
pub const SURVEYED_MAX: u64 = 512;

/// The most directories that a survey names, and the most far minions.
pub const NAMED_MAX: usize = 64;

/// Asks for whole directories with the attributes of their entries, under read leases.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Survey {
    /// The directories, the most urgent first.
    pub directories: Vec<InodeId>,
    /// Whether the directories below them follow.
    pub descends: bool,
    /// The client's root. The master enforces this field and the next from the client's rights.
    pub root: InodeId,
    /// Whether to omit the directories that only root may list.
    pub squash: bool,
}

/// A client's measured distances. They affect only speed, and a new leader needs them again.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Distances {
    /// Whether a round trip to the leader takes milliseconds.
    pub is_distant: bool,
    /// The minions that are much farther than the nearest one.
    pub far: Vec<MinionId>,
}

/// The recent epochs in ascending order, each with a time in it.
///
/// A cluster that is restored from images repeats epochs and block ids, but at other times.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EpochTimes(pub Vec<(u64, Timestamp)>);
