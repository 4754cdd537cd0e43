//! The leader's state about disk space: grants to sessions, and the reserve of the master's disk.

use super::{
    grants::Grants,
    reserve::{Reserve, Room},
    walks::Walks,
};
use crate::{
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    sessions::Sessions,
    trust::TrustState,
};
use dfs_host::report::Problem;
use dfs_meta::tables::{key::all, txn::Rows};
use dfs_proto::{
    error::FsError,
    id::{InodeId, SessionId},
    service::Alarm,
    session::Event,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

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
    /// Held while steps of a recount run. Two at once would rehearse the same step (M21).
    pub(super) counting: tokio::sync::Mutex<()>,
    /// The entries to which quotas and policies were passed on, since none last awaited that.
    pub(super) propagated: Mutex<u64>,
    /// For each quota, the sessions that may be deferring changes below it, with their last admission.
    pub(super) deferring: Mutex<BTreeMap<InodeId, BTreeMap<SessionId, Duration>>>,
    /// The last refusal by each quota of bytes, with the limit at that time.
    pub(crate) refusals: Mutex<BTreeMap<InodeId, (Duration, u64)>>,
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
        let watched = Room::of(host).and_then(|room| {
            reserve.measure(room);
            match host.group.is_shared() {
                true => Ok(()),
                false => reserve.resize_now(&*host.disk),
            }
        });
        if let Err(error) = watched {
            tracing::error!("cannot reserve space for deletes on a full disk: {error}");
        }
        Ok(SpaceState {
            leadership: Arc::clone(&minions.leadership),
            refusals: Mutex::default(),
            trust: Arc::clone(&minions.trust),
            sessions: Arc::clone(&minions.sessions),
            minions: Arc::clone(minions),
            grants: Mutex::default(),
            walks: Walks::default(),
            counting: tokio::sync::Mutex::default(),
            propagated: Mutex::default(),
            deferring: Mutex::default(),
            reserve: Mutex::new(reserve),
        })
    }

    /// The room that new rows may take.
    pub fn room(&self) -> io::Result<Room> {
        let room = Room::of(&self.host)?;
        Ok(self.reserve.lock().usable(room))
    }

    /// The alarm that precedes a full disk.
    pub(crate) fn alarm(&self) -> Option<Alarm> {
        let (name, bytes) = (self.host.name.clone(), self.room().ok()?.shortage()?);
        (!self.reserve.lock().read_only()).then(|| Problem::MasterFilling { name, bytes }.alarm())
    }

    /// Refuses a removal whose old versions would take the log's part of the disk, while a forget can make room.
    pub(crate) fn check_removal(&self) -> Result<(), FsError> {
        let is_exhausted = self.reserve.lock().is_exhausted();
        let why =
            "snapshots have filled the master's reserve; pass each removed path to `dfs forget`";
        match is_exhausted && self.reader.view_tables().any(all::versions().prefix())? {
            false => Ok(()),
            true => Err(FsError::ReadOnly(why.to_owned())),
        }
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
