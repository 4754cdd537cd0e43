//! Admin requests that take, list and trim snapshots.

use crate::{
    engine::{command::HistoryChange, leader::Leader},
    history::{forget, query, retention::PAUSE_PERCENT},
};
use dfs_host::threads;
use dfs_proto::{
    error::FsError,
    name::Name,
    service::{Alarm, PastEntries, RETAINED_MAX, Retention, Subject},
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::OwnedMutexGuard, time::timeout};

/// Maximum versions that one command deletes.
const VERSIONS_MAX: usize = 1024;
/// Maximum wait for an undo or another forget.
const LOCK_WAIT: Duration = Duration::from_secs(5);

pub(super) fn unavailable(error: impl ToString) -> FsError {
    FsError::Unavailable(error.to_string())
}

/// Takes a snapshot after the mounts have sent their deferred changes.
pub(super) async fn take_snapshot(leader: &Leader) -> Result<(), FsError> {
    leader.drain_patiently().await?;
    leader.change_history(HistoryChange::Snapshot).await
}

async fn lock(leader: &Leader) -> Result<OwnedMutexGuard<()>, FsError> {
    let lock = timeout(LOCK_WAIT, Arc::clone(&leader.history.lock).lock_owned()).await;
    lock.map_err(|_| unavailable("an undo or forget is running; try again when it has ended"))
}

pub(super) async fn set_retention(leader: &Leader, retention: Retention) -> Result<(), FsError> {
    if retention.minutes.max(retention.hours).max(retention.days) > RETAINED_MAX {
        let why = format!("a retention has at most {RETAINED_MAX} snapshots of each kind");
        return Err(FsError::Invalid(why));
    }
    let _lock = lock(leader).await?;
    leader
        .change_history(HistoryChange::Retain(retention))
        .await?;
    tracing::info!(%retention, "the retention of snapshots was set");
    leader
        .change_history(HistoryChange::Expire(retention))
        .await
}

pub(super) fn list(
    leader: &Leader,
    subject: &Subject,
    after: Option<&Name>,
) -> Result<PastEntries, FsError> {
    let view = leader.reader.view_tables();
    match &subject.name {
        Some(name) => query::states(&view, subject.directory, name),
        None => query::removed(&view, subject.directory, after),
    }
}

/// Deletes a subject's versions. The work continues if the caller leaves.
pub(super) async fn forget(leader: Arc<Leader>, subject: Subject) -> Result<(u64, u64), FsError> {
    let lock = lock(&leader).await?;
    let work = tokio::spawn(async move {
        let _lock = lock;
        leader.drain_patiently().await?;
        super::check::checkpoint(&leader).await?;
        let reader = leader.reader.clone();
        let found = threads::blocking(move || forget::search(&reader.stored()?, &subject));
        let found = found.await.map_err(unavailable)??;
        for keys in found.keys.chunks(VERSIONS_MAX) {
            leader
                .change_history(HistoryChange::Forget(keys.to_vec()))
                .await?;
        }
        leader.settled().await?;
        Ok((found.files, found.bytes))
    });
    work.await.map_err(unavailable)?
}

/// The alarm for a file system that is too full for snapshots, and has some.
pub(super) fn alarm(leader: &Leader) -> Result<Option<Alarm>, FsError> {
    let is_paused = leader.history_rows()?.1.newest.is_some() && leader.are_snapshots_paused()?;
    Ok(is_paused.then(|| Alarm {
        what: format!(
            "Less than {PAUSE_PERCENT} % of the space is free: no snapshots are taken, and the last \
             ones still hold removed files."
        ),
        remedy: "Remove files and run `dfs forget PATH` on them, or add disks. `dfs snapshot keep \
                 none` deletes all snapshots."
            .to_owned(),
    }))
}
