//! The leader's state about disk space: grants to sessions, and the reserve of the master's disk.

use super::{grants::Grants, reserve::Reserve, walks::Walks};
use crate::{
    leadership::{Leadership, derefs_to_leadership},
    minions::Minions,
    sessions::Sessions,
    trust::TrustState,
};
use dfs_proto::{id::InodeId, session::Event};
use parking_lot::Mutex;
use std::{collections::BTreeSet, io, sync::Arc};

/// Bytes of the master's disk per inode and its name, for statfs.
pub const INODE_BYTES: u64 = 300;

/// The space that is promised or held back.
pub struct SpaceState {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) trust: Arc<TrustState>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) minions: Arc<Minions>,
    /// Space granted to sessions. Locked before the tables, the roster and the reserve.
    pub grants: Mutex<Grants>,
    /// The walks of `dfs du`.
    pub(crate) walks: Walks,
    /// The entries to which quotas and policies were passed on, since none last awaited that.
    pub(super) propagated: Mutex<u64>,
    /// The quotas below which sessions may be deferring changes.
    pub(super) deferring: Mutex<BTreeSet<InodeId>>,
    /// The reserve of the master's disk.
    pub reserve: Mutex<Reserve>,
}

derefs_to_leadership!(SpaceState);

impl SpaceState {
    /// Opens the reserve and tries to fill it. No space is granted yet.
    pub(crate) fn open(minions: &Arc<Minions>) -> io::Result<SpaceState> {
        let host = &minions.host;
        let mut reserve = Reserve::open(&*host.disk, host.settings.reserve)?;
        // Each tick retries this. A member leaves the writing to its first tick (M11).
        let watched = match host.group.is_shared() {
            true => reserve.measure(&*host.disk),
            false => reserve.watch(&*host.disk),
        };
        if let Err(error) = watched {
            tracing::error!("cannot reserve space for deletes on a full disk: {error}");
        }
        Ok(SpaceState {
            leadership: Arc::clone(&minions.leadership),
            trust: Arc::clone(&minions.trust),
            sessions: Arc::clone(&minions.sessions),
            minions: Arc::clone(minions),
            grants: Mutex::default(),
            walks: Walks::default(),
            propagated: Mutex::default(),
            deferring: Mutex::default(),
            reserve: Mutex::new(reserve),
        })
    }

    /// Runs `work` on the grant ledger, then sends the recalls that it has queued.
    pub fn with_grants<T>(&self, work: impl FnOnce(&mut Grants) -> T) -> T {
        let mut grants = self.grants.lock();
        let result = work(&mut grants);
        let recalls = grants.take_recalls();
        drop(grants);
        for session in recalls {
            self.sessions
                .table
                .lock()
                .send_event(session, Event::ReturnSpace);
        }
        result
    }
}
