//! The trees on which undos, clones and forgets are working. Only those that overlap wait for each other.

use dfs_host::threads;
use dfs_meta::{reader::Reader, snapshots::job::Reach};
use dfs_proto::{error::FsError, service::Subject};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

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
