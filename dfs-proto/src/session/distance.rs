//! Messages that save a client round trips and transfers across a network.

use crate::{
    id::{InodeId, MinionId},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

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
