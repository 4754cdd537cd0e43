//! Space grants: the master's permission for a client to accept writes that it stores later.

use crate::{block::Copies, error::FsError, extent::FileRange, id::InodeId};
use serde::{Deserialize, Serialize};

/// The files that may share one grant: those with the same quota and replication policy.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Scope {
    /// The directory of the nearest quota.
    pub quota: Option<InodeId>,
    /// The replication policy; `None` is the cluster's.
    pub policy: Option<Copies>,
}

/// A client reports the space that it holds, and may ask for more. Repeating a request is harmless.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SpaceRequest {
    /// Granted bytes that are unspent or uncommitted. The master takes back all others.
    pub held: Vec<(Scope, u64)>,
    /// The write that waits for space.
    pub write: Option<(InodeId, FileRange)>,
}

/// The master's answer to a [`SpaceRequest`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SpaceGrant {
    /// The client may accept this many bytes in the scope, the waiting write included.
    Credit(Scope, u64),
    /// Space is short. Only the waiting write is admitted, and must be committed before it returns.
    WriteThrough(Scope),
    /// Space may come back soon. The client asks again, and fails with this error at its deadline.
    Retry(FsError),
    /// The request named no write.
    Noted,
}

impl SpaceGrant {
    /// The error of a [`SpaceGrant::Retry`] while an eviction advances, which restarts the client's wait.
    /// Its text is part of the protocol, because earlier clients could not decode another variant.
    pub fn evicting() -> FsError {
        FsError::NoSpace("the minions' disks are full; old contents are giving way".to_owned())
    }
}
