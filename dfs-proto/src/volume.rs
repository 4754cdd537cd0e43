//! The messages about volumes: directories that at most one mount may change at a time.
//!
//! A container driver asks its mount, which passes the call on in its own session.
//! docs/internals/volumes.md has the invariants.

use crate::{id::InodeId, time::Timestamp};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A mount answers a read of this extended attribute, with a [`VolumeCall`] in JSON at the end of its name.
/// The value is `Result<Vec<Tenure>, String>` in postcard. The kernel lets only root use this namespace.
pub const VOLUME_XATTR: &str = "trusted.dfs.volume.";

/// The most volumes in one reply. With the longest names, they still fit into an extended attribute.
pub const TENURES_MAX: usize = 100;

/// The most volumes that the status describes.
pub const LISTED_MAX: usize = 4096;

/// The owners from which a claim takes a volume.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Force {
    /// From none.
    Never,
    /// From one that stays silent for [`Timing::takeover`](crate::timing::Timing::takeover).
    IfSilent,
    /// From any. An owner that answers commits its writes first.
    Always,
}

/// A mount's request. Each can be repeated, and returns the resulting [`Tenure`] of its directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VolumeCall {
    /// Changes nothing.
    Inspect(InodeId),
    /// Makes a directory a volume, and sets whether it is shared. `None` leaves that as it is, or unshared.
    Define(InodeId, Option<bool>),
    /// Makes the caller the owner, unless the volume is shared or the caller has lost it.
    /// A plain directory becomes a volume first.
    Claim(InodeId, Force),
    /// Ends the caller's ownership.
    Release(InodeId),
    /// Reports that no program of the caller uses the lost volume any more, which ends the fence.
    Surrender(InodeId),
    /// Returns up to [`TENURES_MAX`] volumes after this directory that the caller owns or has lost.
    List(InodeId),
}

/// The relation between a mount and a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Standing {
    /// The directory is no volume yet.
    Plain,
    /// All mounts may change the volume.
    Shared,
    /// The volume has no owner at present.
    Free,
    /// The mount owns the volume.
    Owned,
    /// Another mount owns the volume.
    Foreign,
    /// Another mount has taken the volume from this one, whose calls there fail until it surrenders.
    Lost,
}

/// A volume, as one mount sees it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenure {
    /// The directory.
    pub volume: InodeId,
    /// Its name at the last claim, or at this mount's if it is lost. It may have been renamed or removed since.
    pub name: String,
    /// The mount's relation to it.
    pub standing: Standing,
    /// The host of the present or last owner, unless that is this mount or an earlier start of it.
    pub moved_to: Option<String>,
}

/// A volume, for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// The directory.
    pub directory: InodeId,
    /// Its path.
    pub path: Bytes,
    /// Whether all mounts may change it.
    pub is_shared: bool,
    /// The host of its owner.
    pub owner: Option<String>,
    /// Whether that owner has been silent for so long that a start elsewhere takes over.
    pub is_silent: bool,
    /// The hosts of the former owners that have not surrendered.
    pub fenced: Vec<String>,
    /// The stored bytes, before replication.
    pub bytes: u64,
    /// The limit of those bytes.
    pub size: Option<u64>,
    /// The wanted copies.
    pub copies: u32,
    /// The time of the oldest snapshot from which on all have the whole volume.
    pub oldest: Option<Timestamp>,
}

impl VolumeStatus {
    /// The last name of its path.
    pub fn name(&self) -> &[u8] {
        let mut names = self.path.rsplit(|byte| *byte == b'/');
        names.next().unwrap_or_default()
    }

    /// Describes the ownership in a few words.
    pub fn ownership(&self) -> String {
        match (&self.owner, self.is_silent) {
            (None, _) if self.is_shared => "shared".to_owned(),
            (None, _) => "none".to_owned(),
            (Some(host), true) => format!("{host} (silent)"),
            (Some(host), false) => host.clone(),
        }
    }
}
