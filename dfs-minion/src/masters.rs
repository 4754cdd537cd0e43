//! The file `masters`, with which a restarted minion finds its group and refuses an outdated one (M4).

use crate::store::Store;
use dfs_host::{disk, threads};
use dfs_proto::{
    id::FilesystemId,
    wire::{Masters, Remembered},
};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// A hard disk that a program has used within this time gets each new mark.
const AWAKE_FOR: Duration = Duration::from_secs(15);
/// A single log entry, such as an idle mount's last close, wakes a sleeping disk only after this time.
const WAKING_INTERVAL: Duration = Duration::from_secs(600);

/// Far more than the addresses of nine masters.
const BYTES_MAX: usize = 8192;

/// Reads the latest membership on any disk. Blocking.
pub(crate) fn load(store: &Store, ours: Option<FilesystemId>) -> Option<Remembered> {
    let found = store.drives().into_iter().filter_map(|drive| {
        let mut bytes = vec![0; BYTES_MAX];
        let read = drive
            .disk
            .open(Remembered::FILE)
            .ok()?
            .read_at(&mut bytes, 0)
            .ok()?;
        Remembered::parse(str::from_utf8(&bytes[..read]).ok()?)
    });
    let found = found.filter(|group| Some(group.filesystem) == ours);
    found.max_by_key(Remembered::version)
}

/// Writes each membership to all disks, once the minion has `joined`. Never returns.
///
/// A new mark goes only to the fast disks, or else to one hard disk, so that the others can sleep.
pub(crate) async fn remember(masters: Masters, store: Arc<Store>, joined: impl Future) {
    joined.await;
    let (mut known, mut saved) = (None::<Remembered>, Instant::now());
    loop {
        let group = masters.changed(known.as_ref()).await;
        let warns = group.is_other_than(known.as_ref());
        let mut drives = store.drives();
        drives.retain(|drive| drive.failed().is_none() && (warns || !drive.health.crawls()));
        if !warns && drives.iter().any(|drive| drive.is_fast()) {
            drives.retain(|drive| drive.is_fast());
        } else if !warns {
            let is_lone =
                known.as_ref().map(|known| known.version().2 + 1) == Some(group.version().2);
            let lately = Instant::now().checked_sub(AWAKE_FOR).unwrap_or(saved);
            let awake = drives.iter().find(|drive| drive.load.is_used_since(lately));
            let due = drives
                .first()
                .filter(|_| !is_lone || saved.elapsed() >= WAKING_INTERVAL);
            let Some(drive) = awake.or(due).cloned() else {
                continue;
            };
            drives = vec![drive];
        }
        saved = Instant::now();
        for drive in &drives {
            let (drive, text) = (Arc::clone(drive), group.to_string());
            let _ = threads::blocking(move || {
                let saved = disk::replace(
                    &*drive.disk,
                    Remembered::FILE,
                    "masters.new",
                    &[text.as_bytes()],
                );
                if let Err(error) = saved
                    && warns
                {
                    tracing::warn!("cannot write {}/{}: {error}", drive.path, Remembered::FILE);
                }
            })
            .await;
        }
        known = Some(group);
    }
}

/// Connects the heartbeats with the callers that know or seek a moved master.
#[derive(Debug, Default)]
pub(crate) struct Whereabouts {
    /// The address of a master that has called since the last heartbeat.
    pub(crate) summoned: Mutex<Option<String>>,
    /// The address of the last registration, unless it is that of a lone master in the settings.
    pub(crate) registered: Mutex<Option<String>>,
}
