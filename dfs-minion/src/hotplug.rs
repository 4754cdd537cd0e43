//! Adds, drains and removes the disks of a running minion, for `dfs disk`.

use crate::{
    marker::{self, Marker},
    settings::Reserve,
    store::{BLOCKS, DRAINING, Drive, Store, on_drive},
};
use dfs_host::{
    disk::{Disk, RealDisk},
    folder, threads,
};
use dfs_proto::{
    id::{BlockId, DiskId, FilesystemId, MinionId},
    service::{DiskChange, DiskRefusal},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{collections::BTreeSet, path::Path, sync::Arc};
use tokio::sync::Mutex;

/// Whether `dfs disk add` has declared the directory a new disk, as opposed to a bare mount point.
pub(crate) fn is_accepted(disk: &dyn Disk) -> bool {
    disk.open("accepted").is_ok()
}

fn declined(why: impl ToString) -> DiskRefusal {
    DiskRefusal::Declined(why.to_string())
}

/// Changes the disks, one at a time.
pub(crate) struct Hotplug {
    store: Arc<Store>,
    threads: usize,
    reserve: Option<Reserve>,
    /// The source of disk ids. It is held during a change.
    random: Mutex<StdRng>,
}

impl Hotplug {
    pub(crate) fn new(
        store: Arc<Store>,
        threads: usize,
        reserve: Option<Reserve>,
        seed: u64,
    ) -> Hotplug {
        Hotplug {
            store,
            threads,
            reserve,
            // The ids of the disks at the start come from the seed itself.
            random: Mutex::new(StdRng::seed_from_u64(!seed)),
        }
    }

    /// Applies a change. A repeat has no further effect.
    pub(crate) async fn change(
        self: Arc<Self>,
        owner: (FilesystemId, MinionId),
        path: String,
        change: DiskChange,
    ) -> Result<(), DiskRefusal> {
        let mut random = self.random.lock().await;
        let (named, others): (Vec<_>, Vec<_>) = self
            .store
            .drives()
            .into_iter()
            .partition(|one| one.path == path);
        let has_heir = others
            .iter()
            .any(|one| one.failed().is_none() && !one.drains());
        match (change, named.into_iter().next()) {
            (DiskChange::Add, Some(drive)) if drive.failed().is_none() => return Ok(()),
            (DiskChange::Add, _) => {
                let (own, id, path) = (Arc::clone(&self), DiskId(random.random()), path.clone());
                let scanning = threads::blocking(move || {
                    let drive = own.open(owner, &path, id)?;
                    own.store.scan(drive).map_err(declined)
                });
                self.store.attach(scanning.await.map_err(declined)??).await;
                self.update_markers(owner);
            }
            (DiskChange::Remove, None) => return Ok(()),
            (DiskChange::Drain(_), None) => return Err(declined("the minion does not use it")),
            (DiskChange::Drain(true), _) if !has_heir => {
                return Err(declined(
                    "no other disk of this machine can take its blocks",
                ));
            }
            (DiskChange::Remove, _) if others.is_empty() => {
                return Err(declined("it is the minion's last disk"));
            }
            (DiskChange::Drain(drains), Some(drive)) => {
                if let Some(why) = drive.failed() {
                    return Err(declined(format!("it is out of service: {why}")));
                }
                let own = Arc::clone(&drive);
                let set = on_drive(&drive, BlockId(0), move || own.set_draining(drains)).await;
                set.map_err(declined)?.map_err(declined)?;
                self.store.rearranged.send_replace(());
            }
            (DiskChange::Remove, Some(drive)) => {
                if drive.drains() {
                    // The disk would otherwise drain again if it returned.
                    let own = Arc::clone(&drive);
                    let _ = on_drive(&drive, BlockId(0), move || own.disk.remove(DRAINING)).await;
                }
                self.store.detach(&drive);
                self.update_markers(owner);
            }
        }
        tracing::info!(disk = path, ?change, "a disk was changed");
        Ok(())
    }

    /// Locks a directory and checks or writes its marker. Blocking.
    fn open(
        &self,
        (filesystem, minion): (FilesystemId, MinionId),
        path: &str,
        new: DiskId,
    ) -> Result<Arc<Drive>, DiskRefusal> {
        let disk = RealDisk::open(Path::new(path)).map_err(|_| DiskRefusal::Unseen)?;
        if !is_accepted(&*disk) && disk.open("marker").is_err() {
            return Err(DiskRefusal::Unseen);
        }
        let has_blocks =
            disk.open("marker").is_err() && disk.list(BLOCKS).is_ok_and(|names| !names.is_empty());
        let known = marker::look(path, &*disk, has_blocks)
            .map_err(declined)?
            .marker;
        let id = known.as_ref().map_or(new, |marker| marker.disk);
        let is_used = |one: &Arc<Drive>| one.id == id && one.failed().is_none();
        if known
            .as_ref()
            .is_some_and(|of| (of.filesystem, of.minion) != (filesystem, minion))
            || self.store.drives().iter().any(is_used)
        {
            return Err(declined("it belongs to another minion, or is a copy"));
        }
        let lock = folder::lock(Path::new(path)).map_err(declined)?;
        let disks = BTreeSet::from([id]);
        let marker = Marker {
            filesystem,
            minion,
            disk: id,
            disks,
        };
        if known.is_none() {
            marker.write(&*disk).map_err(declined)?;
        }
        let drive = Drive::new(id, path.to_owned(), disk, self.threads, self.reserve);
        let drive = drive.map_err(declined)?;
        drive.health.set_marked();
        drive.health.hold(Some(lock));
        Ok(Arc::new(drive))
    }

    /// Has each marker list the present disks, so that the next start recognizes an unmounted one.
    fn update_markers(&self, (filesystem, minion): (FilesystemId, MinionId)) {
        for drive in self.store.drives() {
            let (own, store) = (Arc::clone(&drive), Arc::clone(&self.store));
            drive.threads.resume(move || {
                let _alone = own.marking.lock();
                let (disk, disks) = (own.id, store.drives().iter().map(|one| one.id).collect());
                let marker = Marker {
                    filesystem,
                    minion,
                    disk,
                    disks,
                };
                if let (Err(error), None) = (marker.write(&*own.disk), own.failed()) {
                    tracing::warn!("cannot write {}/marker: {error}", own.path);
                }
            });
        }
    }
}
