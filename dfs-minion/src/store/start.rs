//! Starts each disk by itself. The minion serves without a slow one, which joins once its blocks are known.
//!
//! Until then the minion calls no block absent, and sends no report. The master still counts the replicas.

use super::{
    block::Block,
    catalog::Store,
    drive::Drive,
    open::{blocks_of, deduplicate},
};
use crate::pace::Pace;
use dfs_host::{clock::Clock, disk::is_scarce, task, threads};
use dfs_proto::{error::BlockError, id::FilesystemId};
use futures::{StreamExt, stream::FuturesUnordered};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

/// The minion waits this long for all disks, before it serves with some.
const START_WAIT: Duration = Duration::from_secs(5);

type Scan = (Arc<Drive>, io::Result<Vec<Block>>);

/// Scans a drive on a thread that the end of the process does not wait for.
fn scan(
    drive: &Arc<Drive>,
    filesystem: Option<FilesystemId>,
) -> impl Future<Output = Scan> + use<> {
    let ((sender, scanned), own, drive) =
        (oneshot::channel(), Arc::clone(drive), Arc::clone(drive));
    drive.set_starting(true);
    let started = threads::start("scan", move || {
        drop(sender.send(blocks_of(&own, filesystem)))
    });
    async move {
        let panicked = |_| Err(io::Error::other("the disk scan panicked"));
        match started {
            Ok(()) => (drive, scanned.await.unwrap_or_else(panicked)),
            Err(error) => (drive, Err(error)),
        }
    }
}

fn fail(drive: &Drive, error: &io::Error) {
    drive.fail(&format!("its blocks cannot be scanned: {error}"));
}

impl Store {
    /// Opens the blocks on all drives. `filesystem` comes from their markers.
    pub(crate) async fn start(
        drives: Vec<Arc<Drive>>,
        filesystem: Option<FilesystemId>,
        (clock, pace): (Arc<dyn Clock>, Pace),
    ) -> io::Result<Arc<Store>> {
        let working = drives.iter().filter(|drive| drive.failed().is_none());
        let mut scans = FuturesUnordered::from_iter(working.map(|drive| scan(drive, filesystem)));
        let (mut found, until) = (Vec::new(), Instant::now() + START_WAIT);
        while let Ok(Some((drive, scanned))) = timeout_at(until, scans.next()).await {
            match scanned {
                Ok(blocks) => found.extend(blocks),
                Err(error) if drives.len() == 1 || is_scarce(&error) => return Err(error),
                Err(error) => fail(&drive, &error),
            }
            drive.set_starting(false);
        }
        let opening = move || Store::of(drives, deduplicate(found), filesystem, (clock, pace));
        let store = Arc::new(threads::blocking(opening).await?);
        let later = Arc::downgrade(&store);
        task::spawn(async move {
            while let Some(((drive, scanned), store)) = scans.next().await.zip(later.upgrade()) {
                store.join_late(&drive, scanned).await;
            }
        });
        Ok(store)
    }

    async fn join_late(&self, drive: &Drive, scanned: io::Result<Vec<Block>>) {
        match scanned {
            Ok(found) if drive.failed().is_none() => {
                tracing::info!(
                    disk = drive.path,
                    blocks = found.len(),
                    "a disk has started"
                );
                self.adopt_all(found).await;
            }
            Ok(_) => {}
            Err(error) => fail(drive, &error),
        }
        drive.set_starting(false);
    }

    /// Whether a disk may have blocks that the catalog lacks.
    pub(crate) fn is_starting(&self) -> bool {
        self.drives.read().iter().any(|drive| drive.is_starting())
    }

    /// Fails while a disk starts.
    pub(crate) fn require_started(&self) -> Result<(), BlockError> {
        match self.is_starting() {
            true => Err(BlockError::Unavailable(
                "a disk is still starting".to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Runs a request about a block. The block's absence is no answer while a disk starts.
    pub(crate) async fn if_known<T>(
        &self,
        request: impl Future<Output = Result<T, BlockError>>,
    ) -> Result<T, BlockError> {
        let started = self.require_started();
        match request.await {
            Err(absent @ BlockError::NotHere(_)) => started.and(Err(absent)),
            answer => answer,
        }
    }
}
