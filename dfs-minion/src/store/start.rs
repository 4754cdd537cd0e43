//! Adds each disk to the store by itself, and removes it. The minion serves without a slow one, which joins
//! once its blocks are known.
//!
//! Until then the minion calls no block absent, and sends no report. The master still counts the replicas.

use super::{
    block::{Block, FileGuard, Phase},
    catalog::{Store, on_drive},
    drive::Drive,
    open::{blocks_of, deduplicate},
    recover,
};
use crate::pace::Pace;
use dfs_host::{clock::Clock, disk::is_scarce, task, threads};
use dfs_proto::{
    error::BlockError,
    id::{BlockId, FilesystemId, SessionId},
};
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
    drive.health.set_starting(true);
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
            drive.health.set_starting(false);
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
        drive.health.set_starting(false);
    }

    /// Whether a disk may have blocks that the catalog lacks.
    pub(crate) fn is_starting(&self) -> bool {
        self.drives
            .read()
            .iter()
            .any(|drive| drive.health.is_starting())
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

/// A drive whose blocks are recovered, and not yet served.
pub(crate) struct Scanned(Arc<Drive>, Vec<Block>);

impl Block {
    fn is_whole(&self) -> bool {
        let state = self.state.lock();
        state.phase == Phase::Sealed && !state.damaged
    }

    /// The session in the header of its file.
    pub(crate) async fn session(self: &Arc<Self>) -> Result<SessionId, BlockError> {
        let (own, block) = (Arc::clone(self), self.id);
        let read = move || recover::read_header(&*own.drive.disk.open(&own.file_name())?);
        let header = on_drive(&self.drive, block, read).await?.ok().flatten();
        let damaged = BlockError::Damaged { block, offset: 0 };
        header.map(|header| header.session).ok_or(damaged)
    }
}

impl Store {
    /// Recovers the blocks of a new or returning drive. Blocking.
    pub(crate) fn scan(&self, drive: Arc<Drive>) -> io::Result<Scanned> {
        let found = blocks_of(&drive, self.filesystem.get().copied())?;
        match drive.failed() {
            Some(why) => Err(io::Error::other(why.to_owned())),
            None => Ok(Scanned(drive, found)),
        }
    }

    /// Serves a drive. It replaces a failed one with the same path or id.
    pub(crate) async fn attach(&self, Scanned(drive, found): Scanned) {
        for earlier in self.drives() {
            if earlier.path == drive.path || earlier.id == drive.id {
                self.forget_drive(&earlier);
            }
        }
        self.adopt_all(found).await;
        self.drives.write().push(drive);
        self.rearranged.send_replace(());
    }

    async fn adopt_all(&self, found: Vec<Block>) {
        for block in found {
            self.adopt(Arc::new(block)).await;
            tokio::task::consume_budget().await;
        }
    }

    /// Serves a returning replica, unless a working drive has one that is no worse.
    async fn adopt(&self, found: Arc<Block>) {
        let is_served = |block: &Arc<Block>| !block.is_gone() && block.in_service().is_ok();
        let present = {
            let mut blocks = self.blocks.write();
            let present = blocks.get(&found.id).cloned().filter(is_served);
            if present.is_none() {
                self.has_shards
                    .fetch_or(found.id.is_shard(), std::sync::atomic::Ordering::Relaxed);
                blocks.insert(found.id, Arc::clone(&found));
            }
            present
        };
        let needless = match present {
            None => return,
            Some(present) if present.is_whole() => found,
            Some(present) if found.is_whole() => {
                let _alone = FileGuard::of_any(&present).await;
                self.put(&found);
                present
            }
            // The file stays, and the next start chooses between the two.
            Some(_) => return found.uncount(),
        };
        needless.retire();
        let drive = Arc::clone(&needless.drive);
        // The next start finds a leftover too.
        let _ = on_drive(&drive, needless.id, move || needless.remove_duplicate()).await;
    }

    /// Stops serving a drive, and closes its files. Deletes nothing.
    pub(crate) fn detach(&self, drive: &Arc<Drive>) {
        self.forget_drive(drive);
        self.rearranged.send_replace(());
    }

    fn forget_drive(&self, drive: &Arc<Drive>) {
        drive.retire();
        self.drives.write().retain(|one| !Arc::ptr_eq(one, drive));
        let is_there = |_: &BlockId, block: &mut Arc<Block>| Arc::ptr_eq(&block.drive, drive);
        let gone = Vec::from_iter(self.blocks.write().extract_if(is_there));
        for (id, block) in &gone {
            self.opened.forget(*id);
            if block.replica().is_some_and(|replica| !replica.sealed) {
                self.abandoned.lock().push(*id);
            }
        }
    }

    /// Takes the open blocks that have left with a drive, and have not returned.
    pub(crate) fn take_abandoned(&self) -> Vec<BlockId> {
        let mut all = std::mem::take(&mut *self.abandoned.lock());
        all.retain(|block| self.replica(*block).is_none());
        all
    }
}
