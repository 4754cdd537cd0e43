//! The state of a session that shows one snapshot. `past` has its calls.

use dfs_proto::{
    attr::Attr,
    id::{InodeId, SessionId},
    name::Name,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::{collections::HashMap, time::Duration};

/// One snapshot, and the paths that a session has found in it.
pub(super) struct Past {
    /// A spelling that means only this snapshot.
    pub(super) name: String,
    pub(super) snapshot: u32,
    /// The session that prevents the snapshot's expiry.
    pub(super) pinned_by: Mutex<Option<SessionId>>,
    /// The path and the attributes of each directory that a lookup has returned.
    pub(super) directories: Mutex<HashMap<InodeId, (Vec<Name>, Attr)>>,
    /// Successful lookups, each with its time.
    pub(super) found: Mutex<LruCache<(InodeId, Name), (Duration, Attr)>>,
}
