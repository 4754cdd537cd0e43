//! The leader's state about snapshots: the trees that jobs have claimed, the lock of expiry, and long
//! requests between their calls.

use crate::{
    leader_base::{Leadership, derefs_to_leadership},
    minions::Minions,
    repair::Repair,
    sessions::Sessions,
    space::SpaceState,
    trust::TrustState,
};
use dfs_host::threads;
use dfs_meta::{
    reader::Reader,
    snapshots::{diff::Comparison, job::Reach},
};
use dfs_proto::{
    error::FsError,
    service::{Asker, DiffRequest, Erasing, OffsiteProgress, Subject, UndoAnswer},
};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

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

/// The most clones at a time, and the most undos. They share one row.
const JOBS_MAX: usize = 32;

/// The kind of work.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Reads the tree's past.
    Clone,
    /// Also restores names in it.
    Undo,
    /// Deletes its past.
    Forget,
    /// An unfinished undo or clone in the tables of an earlier release, which allow no other.
    Alone,
}

/// A piece of work.
pub(super) struct Claim {
    pub(super) purpose: Purpose,
    subject: Subject,
    /// The token of a job.
    token: Option<u64>,
    /// The names that its plan has counted so far.
    pub(super) counted: AtomicU64,
}

impl Claim {
    pub(super) fn new(purpose: Purpose, subject: Subject, token: Option<u64>) -> Arc<Claim> {
        Arc::new(Claim {
            purpose,
            subject,
            token,
            counted: AtomicU64::new(0),
        })
    }

    fn must_wait(&self, reader: &Reader, others: &[Arc<Claim>]) -> Result<bool, FsError> {
        let reach = |claim: &Claim| Reach::of(&reader.view_tables(), claim.subject.clone());
        let mut waits = others
            .iter()
            .filter(|one| one.purpose == self.purpose)
            .count()
            >= JOBS_MAX;
        for other in others {
            waits |= match (self.purpose, other.purpose) {
                _ if self.token.is_some() && self.token == other.token => true,
                (Purpose::Alone, _) | (_, Purpose::Alone) => true,
                (Purpose::Forget, _) | (_, Purpose::Forget) | (Purpose::Undo, Purpose::Undo) => {
                    reach(self)?.overlaps(&reach(other)?)
                }
                (Purpose::Clone, _) | (_, Purpose::Clone) => false,
            };
        }
        Ok(waits)
    }
}

/// The work in progress.
#[derive(Clone, Default)]
pub(super) struct Claims(watch::Sender<Vec<Arc<Claim>>>);

/// Ends its claim when it is dropped.
pub(super) struct Claimed {
    claims: Claims,
    pub(super) claim: Arc<Claim>,
}

impl Drop for Claimed {
    fn drop(&mut self) {
        self.claims
            .0
            .send_modify(|all| all.retain(|one| !Arc::ptr_eq(one, &self.claim)));
    }
}

impl Claims {
    /// Adds a claim that an earlier leader has granted.
    pub(super) fn inherit(&self, claim: Arc<Claim>) -> Claimed {
        self.0.send_modify(|all| all.push(Arc::clone(&claim)));
        Claimed {
            claims: self.clone(),
            claim,
        }
    }

    /// Adds a claim. Returns `None` if another one is still in its way after `patience`.
    pub(super) async fn take(
        &self,
        reader: &Reader,
        claim: Arc<Claim>,
        patience: Duration,
    ) -> Result<Option<Claimed>, FsError> {
        let (mut changes, deadline) = (self.0.subscribe(), Instant::now() + patience);
        loop {
            let seen = changes.borrow_and_update().clone();
            let (own, reader, others) = (Arc::clone(&claim), reader.clone(), seen.clone());
            let waits = threads::blocking(move || own.must_wait(&reader, &others)).await;
            let add = |all: &mut Vec<Arc<Claim>>| {
                let is_checked = all
                    .iter()
                    .all(|one| seen.iter().any(|old| Arc::ptr_eq(one, old)));
                all.extend(is_checked.then(|| Arc::clone(&claim)));
                is_checked
            };
            if !waits.map_err(|error| FsError::Unavailable(error.to_string()))?? {
                if self.0.send_if_modified(add) {
                    return Ok(Some(Claimed {
                        claims: self.clone(),
                        claim,
                    }));
                }
            } else if Instant::now() >= deadline
                || timeout_at(deadline, changes.changed()).await.is_err()
            {
                return Ok(None);
            }
        }
    }

    /// The names that a job has counted, while it has a claim.
    pub(super) fn counted(&self, token: u64) -> Option<u64> {
        let all = self.0.borrow();
        let own = all.iter().find(|one| one.token == Some(token))?;
        Some(own.counted.load(Ordering::Relaxed))
    }

    /// Waits until a job has no claim.
    pub(super) async fn ended(&self, token: u64) {
        let mut changes = self.0.subscribe();
        let _ = changes
            .wait_for(|all| all.iter().all(|one| one.token != Some(token)))
            .await;
    }
}

/// A call works or waits about this long before it reports its progress.
pub(super) const REPLY_AFTER: Duration = Duration::from_secs(1);
/// The state is dropped after this time without a call. A later call begins again, which is only slower.
const IDLE_MAX: Duration = Duration::from_secs(120);
/// The most requests of one kind, and of one user among them.
const REQUESTS_MAX: (usize, usize) = (256, 64);

/// Requests by their caller and token, each with the time of its last call.
pub(super) struct Polled<T>(Vec<(Asker, u64, Duration, T)>);

impl<T> Default for Polled<T> {
    fn default() -> Self {
        Polled(Vec::new())
    }
}

impl<T: Clone> Polled<T> {
    /// The state of a request. `begin` makes that of a new one, and gets those of the others.
    pub(super) fn get(
        &mut self,
        (asker, token): (&Asker, u64),
        now: Duration,
        begin: impl FnOnce(Vec<&T>) -> T,
    ) -> Result<T, FsError> {
        if let Some((.., last, state)) = self
            .0
            .iter_mut()
            .find(|one| (&one.0, one.1) == (asker, token))
        {
            *last = now;
            return Ok(state.clone());
        }
        let own = self
            .0
            .iter()
            .filter(|(other, ..)| (other.root, other.user.uid) == (asker.root, asker.user.uid));
        if self.0.len() >= REQUESTS_MAX.0 || own.count() >= REQUESTS_MAX.1 {
            let why = "too many such commands are running; try again later";
            return Err(FsError::Unavailable(why.to_owned()));
        }
        let state = begin(self.0.iter().map(|(.., state)| state).collect());
        self.0.push((asker.clone(), token, now, state.clone()));
        Ok(state)
    }

    pub(super) fn end(&mut self, request: (&Asker, u64)) {
        self.0
            .retain(|(asker, token, ..)| (asker, *token) != request);
    }

    /// Drops the requests whose callers have left.
    pub(super) fn expire(&mut self, now: Duration) {
        self.0.retain(|(.., last, _)| now < *last + IDLE_MAX);
    }
}
