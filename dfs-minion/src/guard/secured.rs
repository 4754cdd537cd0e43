//! The file `secured`, which keeps a minion's blocks closed after its identity is lost (T1).

use crate::store::Store;
use dfs_host::{task, threads};
use std::io;

const FILE: &str = "secured";

/// Whether this minion has ever registered with an identity.
pub(crate) fn is_recorded(store: &Store) -> bool {
    store
        .drives()
        .iter()
        .any(|drive| drive.disk.open(FILE).is_ok())
}

/// Creates the file on each disk that lacks it. The next registration retries after a failure.
pub(crate) fn record(store: &Store) {
    let drives = store.drives().into_iter();
    for drive in drives.filter(|drive| drive.failed().is_none()) {
        // A stuck disk must not delay the heartbeats.
        task::spawn(threads::blocking(move || {
            let created = drive.disk.create(FILE);
            if let Err(error) = created.and_then(|_| drive.disk.sync_folder(""))
                && error.kind() != io::ErrorKind::AlreadyExists
            {
                tracing::warn!("cannot write {}/{FILE}: {error}", drive.path);
            }
        }));
    }
}
