//! Finds the mounted subdirectory, and compares it with its path for as long as the mount runs.
//!
//! The mount stays with a directory that moves. After a removal, it takes the next directory at that path.

use super::error::MountError;
use crate::{caches::Invalidator, record::Subdir, top};
use dfs_client::{Dfs, Error};
use dfs_proto::{attr::FileKind, error::FsError, id::InodeId, name::Name};
use std::time::Duration;
use tokio::time::sleep;

/// Interval between lookups of the path. The cache answers most of them.
const INTERVAL: Duration = Duration::from_secs(2);

async fn find(dfs: &Dfs, path: &str) -> Result<InodeId, MountError> {
    let (mut at, mut walked) = (InodeId::ROOT, String::new());
    for name in path.split('/').skip(1) {
        walked = format!("{walked}/{name}");
        let name = Name::new(name.as_bytes()).map_err(|why| Error::Refused(why.into()))?;
        let why = match dfs.lookup(at, &name).await {
            Ok(attr) if attr.kind == FileKind::Directory => {
                at = attr.inode;
                continue;
            }
            Ok(attr) if attr.kind == FileKind::Symlink => "is a symbolic link; name its target",
            Ok(_) => "is not a directory",
            Err(Error::Refused(FsError::NotFound)) => "does not exist; make it first",
            Err(error) => return Err(error.into()),
        };
        return Err(MountError::Subdir(walked, why));
    }
    Ok(at)
}

/// Makes the directory at `path` the top of a new mount. With `retry`, waits until there is one.
pub(super) async fn enter(dfs: &Dfs, path: &str, retry: bool) -> Result<(), MountError> {
    let mut is_first = true;
    let inode = loop {
        match find(dfs, path).await {
            Err(why) if retry && is_first => tracing::warn!("{why}; still trying"),
            Err(_) if retry => {}
            found => break found?,
        }
        is_first = false;
        sleep(INTERVAL).await;
    };
    dfs.set_top(inode, path).await;
    top::set(inode);
    // This result serves in an outage.
    Ok(dfs.statfs(inode).await.map(drop)?)
}

/// Records the top in the journal at once. The future keeps that record current, and never ends.
pub(super) fn follow(
    dfs: Dfs,
    (path, is_past): (String, bool),
    invalidator: Invalidator,
) -> impl Future<Output = ()> {
    let mut subdir = Subdir {
        inode: top::get(),
        path,
        is_stale: top::is_stale(),
    };
    let mut record = dfs.journal().write(&subdir);
    async move {
        loop {
            sleep(INTERVAL).await;
            if is_past || dfs.is_cut_off() {
                continue;
            }
            let found = match find(&dfs, &subdir.path).await {
                Err(MountError::Filesystem(_)) => continue,
                found => found.ok(),
            };
            if let Some(inode) = found.filter(|inode| *inode != subdir.inode)
                && let Ok(0) | Err(Error::Refused(FsError::Stale(_))) =
                    dfs.getattr(subdir.inode).await.map(|attr| attr.links)
            {
                subdir.inode = inode;
                drop(std::mem::replace(&mut record, dfs.journal().write(&subdir)));
                // The old names reach the kernel only while their directory is the top.
                dfs.set_top(inode, &subdir.path).await;
                top::set(inode);
                invalidator.attributes(inode);
                tracing::info!("the mount continues in the new {:?}", subdir.path);
            }
            let is_stale = found != Some(subdir.inode);
            if std::mem::replace(&mut subdir.is_stale, is_stale) != is_stale {
                drop(std::mem::replace(&mut record, dfs.journal().write(&subdir)));
                top::set_stale(is_stale);
            }
        }
    }
}
