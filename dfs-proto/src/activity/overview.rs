//! The master's summary of the latest reports.

use super::{report::Waiting, work::Rates};
use crate::{
    id::{InodeId, MinionId, SessionId},
    time::Timestamp,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The current activity of a cluster. Each list begins with its busiest entry.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Overview {
    /// The master's clock.
    pub now: Timestamp,
    /// The sum of all mounts.
    pub total: Rates,
    /// The sessions.
    pub mounts: Vec<MountLoad>,
    /// The minions.
    pub minions: Vec<MinionLoad>,
    /// The busiest directories.
    pub directories: Vec<DirectoryLoad>,
    /// The busiest users. Only the call `users` sends them.
    #[serde(skip)]
    pub users: Vec<UserLoad>,
}

/// The work of a user on all mounts.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct UserLoad {
    /// The user's id.
    pub uid: u32,
    /// Finished work.
    pub rates: Rates,
    /// The mounts that report this user.
    pub mounts: u64,
    /// The host with most of the work.
    pub host: String,
    /// The id and name of a busy process there.
    pub process: Option<(u32, String)>,
}

/// The latest report of a mount or minion.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Load {
    /// Finished work.
    pub rates: Rates,
    /// Unfinished work.
    pub waiting: Waiting,
}

/// The activity of a session.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MountLoad {
    /// The session's id.
    pub session: SessionId,
    /// The client's host name.
    pub host: String,
    /// The client's description of itself.
    pub purpose: String,
    /// `None` if the client is silent, or is not a mount.
    pub load: Option<Load>,
}

/// The activity of a minion.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct MinionLoad {
    /// The minion's id.
    pub minion: MinionId,
    /// The host name.
    pub host: String,
    /// `None` if the minion is silent.
    pub load: Option<Load>,
}

/// The work of all mounts on a directory and its files, without subdirectories.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct DirectoryLoad {
    /// The directory.
    pub directory: InodeId,
    /// The path, unless it is too long or the search took too long.
    pub path: Option<Bytes>,
    /// Finished work.
    pub rates: Rates,
}
