//! Measures the disks, and describes them for the master.

use crate::store::{Drive, Store};
use dfs_proto::{
    id::DiskId,
    minion::{Description, DiskState, REPORT_PAGE_MAX, Registered},
};
use std::{sync::Arc, time::Duration};

pub(super) fn volumes(store: &Store) -> Vec<(DiskId, u64)> {
    let drives = store.drives().into_iter();
    drives
        .filter_map(|drive| Some((drive.id, drive.disk.volume()?)))
        .collect()
}

pub(super) fn disks(store: &Store) -> Vec<DiskState> {
    let state = |drive: &Arc<Drive>| {
        let (bytes_total, bytes_free) = drive.room();
        let (bytes_used, blocks) = drive.held();
        DiskState {
            disk: drive.id,
            path: drive.path.clone(),
            bytes_total,
            bytes_free,
            bytes_used,
            blocks,
            failed: drive.failed().map(str::to_owned),
        }
    };
    store.drives().iter().map(state).collect()
}

/// Checks each drive for a hang and refreshes its free space for the next heartbeat.
pub(super) fn measure(store: &Store) {
    for drive in store.drives() {
        drive.watch();
        let measured = Arc::clone(&drive);
        // If the disk queue is full, the previous figures suffice.
        let _ = drive.threads.submit(move || measured.measure());
    }
}

pub(super) fn description(store: &Store, registered: &Registered, up: Duration) -> Description {
    let mut draining = store.drives();
    draining.retain(|drive| drive.drains());
    let blocks = draining.iter().flat_map(|drive| store.blocks_on(drive));
    let open = blocks.filter(|block| store.replica(*block).is_some_and(|one| !one.sealed));
    let drains = draining
        .iter()
        .map(|drive| (drive.id, *drive.obstacle.lock()));
    Description {
        minion: registered.minion,
        incarnation: registered.incarnation,
        up_ms: u64::try_from(up.as_millis()).unwrap_or(u64::MAX),
        drains: drains.collect(),
        open: open.take(REPORT_PAGE_MAX).collect(),
    }
}
