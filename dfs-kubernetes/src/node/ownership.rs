//! Gives a volume with a single-node access mode to one node at a time (K13).
//!
//! The node claims the volume before it binds it, and keeps it for as long as a pod has a bind.

use super::{
    binds::{Binds, in_time},
    mounts::Side,
};
use crate::error::{Error, refuse};
use dfs_host::{procfs::mounts::Mount, volume};
use dfs_proto::{
    id::InodeId,
    volume::{Force, Standing, Tenure, VolumeCall},
};
use nix::sys::stat::fstat;
use std::{
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    time::Duration,
};
use tokio::{
    sync::{Notify, RwLock, RwLockReadGuard},
    time::timeout,
};

/// The longest pause between two comparisons of the ownerships with the binds.
const INTERVAL: Duration = Duration::from_secs(2);

/// Shared from a claim until its bind exists, and exclusive for a release.
static CLAIMING: RwLock<()> = RwLock::const_new(());

/// Signals that a bind has ended.
pub(super) static UNBOUND: Notify = Notify::const_new();

/// Claims a volume. The caller binds it before it drops the guard.
pub(super) async fn claim(
    binds: &Binds,
    directory: &OwnedFd,
) -> Result<RwLockReadGuard<'static, ()>, Error> {
    let (point, directory) = (binds.0.point(Side::Writable), directory.try_clone()?);
    let claiming = CLAIMING.read().await;
    let claim = move || {
        Ok(volume::claim(
            &point,
            InodeId(fstat(&directory)?.st_ino),
            Force::IfSilent,
        )?)
    };
    match in_time(claim).await? {
        Some(why) => refuse(format!(
            "{why}. This pod starts once that node has no pod with the claim; use `strategy: Recreate` in a \
             Deployment, or ReadWriteMany for several nodes"
        )),
        None => Ok(claiming),
    }
}

/// Whether a bind may show a volume. A dead bind, or one of a removed volume, has only a name.
fn shows(bind: &Mount, tenure: &Tenure) -> bool {
    match bind.point.metadata() {
        Ok(found) => found.ino() == tenure.volume.0,
        Err(_) => bind.root.iter().any(|name| *name == *tenure.name),
    }
}

/// The volumes that this node owns or has lost, and that no pod has.
async fn unbound(binds: &Binds) -> Result<Vec<Tenure>, Error> {
    let (point, (mut all, dead)) = (binds.0.point(Side::Writable), binds.0.binds()?);
    all.extend(dead);
    // A subPath is bound only beside its volume.
    all.retain(|bind| !bind.is_read_only && bind.point.ends_with("mount"));
    in_time(move || {
        let mut held = volume::held(&point)?.unwrap_or_default();
        held.retain(|tenure| !all.iter().any(|bind| shows(bind, tenure)));
        Ok(held)
    })
    .await
}

async fn release(binds: &Binds) -> Result<(), Error> {
    if unbound(binds).await?.is_empty() {
        return Ok(());
    }
    let releasing = CLAIMING.write().await;
    let (point, unbound) = (binds.0.point(Side::Writable), unbound(binds).await?);
    in_time(move || {
        // A call that outlasts its deadline must not release a later claim.
        let _releasing = releasing;
        for Tenure {
            volume, standing, ..
        } in unbound
        {
            match standing {
                Standing::Lost => volume::ask(&point, VolumeCall::Surrender(volume))?,
                _ => volume::ask(&point, VolumeCall::Release(volume))?,
            };
        }
        Ok(())
    })
    .await
}

/// Releases or surrenders each volume that no pod has any more. Never returns.
pub(super) async fn tend(binds: &Binds) {
    loop {
        if let Err(why) = release(binds).await {
            tracing::debug!("cannot release a volume yet: {why}");
        }
        let _ = timeout(INTERVAL, UNBOUND.notified()).await;
    }
}
