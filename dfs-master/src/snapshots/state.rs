//! The claims of undos, clones and forgets, the lock of expiry, and the results of recent undos.

use super::{claims::Claims, polled::Polled};
use crate::{
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    repair::Repair,
    sessions::Sessions,
    space::SpaceState,
    trust::TrustState,
};
use dfs_meta::snapshots::diff::Comparison;
use dfs_proto::{
    error::FsError,
    service::{DiffRequest, Erasing, OffsiteProgress, UndoAnswer},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::Duration,
};
use tokio::sync::watch;

/// A comparison between two calls, with the request that continues it.
pub(super) type Paused = Arc<Mutex<Option<(DiffRequest, Comparison)>>>;

/// The undo in progress, and the last survey of old contents.
pub struct SnapshotState {
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) trust: Arc<TrustState>,
    pub(crate) sessions: Arc<Sessions>,
    pub(crate) minions: Arc<Minions>,
    pub(crate) space: Arc<SpaceState>,
    pub(crate) repair: Arc<Repair>,
    /// Held by an undo that runs alone, by a forget, by the start of a backup, and by expiry (H5).
    pub lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) claims: Claims,
    /// Set once the jobs of earlier leaders have their claims.
    pub(super) inherited: tokio::sync::OnceCell<()>,
    /// The tokens and results of the latest requests, newest first.
    pub results: Mutex<VecDeque<(u64, Result<UndoAnswer, FsError>)>>,
    /// The size of the old contents at the last survey, and their evictable part.
    surveyed: Mutex<Option<(u64, u64)>>,
    /// Their part in all named snapshots, and in each one by its number.
    pub(super) named_bytes: Mutex<(u64, BTreeMap<u32, u64>)>,
    /// The bytes that only backups of the masters need.
    pub(super) retained: AtomicU64,
    /// The last renewal of an off-site backup's run, with its progress.
    pub(super) run_renewed: Mutex<(Duration, Option<OffsiteProgress>)>,
    /// The running comparisons, each with the memory that it may use.
    pub(super) comparisons: Mutex<Polled<(usize, Paused)>>,
    pub(super) forgets: Mutex<Polled<watch::Receiver<Result<Erasing, FsError>>>>,
    pub(super) has_raised_format: AtomicBool,
}

derefs_to_leadership!(SnapshotState);

impl SnapshotState {
    pub(crate) fn new(repair: &Arc<Repair>) -> SnapshotState {
        SnapshotState {
            leadership: Arc::clone(&repair.leadership),
            trust: Arc::clone(&repair.space.trust),
            sessions: Arc::clone(&repair.sessions),
            minions: Arc::clone(&repair.minions),
            space: Arc::clone(&repair.space),
            repair: Arc::clone(repair),
            lock: Arc::default(),
            claims: Claims::default(),
            inherited: Default::default(),
            results: Mutex::default(),
            surveyed: Mutex::default(),
            named_bytes: Mutex::default(),
            retained: AtomicU64::new(0),
            run_renewed: Mutex::default(),
            comparisons: Mutex::default(),
            forgets: Mutex::default(),
            has_raised_format: AtomicBool::new(false),
        }
    }

    /// Records the result of a survey.
    pub fn set_held(&self, bytes: u64, evictable: u64) {
        *self.surveyed.lock() = Some((bytes, evictable));
    }

    /// The size of the old contents; `None` before the first survey.
    pub fn held(&self) -> Option<u64> {
        self.surveyed.lock().map(|(bytes, _)| bytes)
    }

    /// The part of the old contents that gives way to writes.
    pub fn evictable(&self) -> u64 {
        self.surveyed.lock().map_or(0, |(_, evictable)| evictable)
    }
}
