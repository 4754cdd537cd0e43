//! The checks of `dfs up` before it creates a file or starts a daemon.

use super::{cluster::Cluster, find};
use crate::{
    failure::Failure, listing::entries, mounts::Mount, obstacle::Obstacle, text::shell_word,
};
use nix::{
    errno::Errno,
    unistd::{AccessFlags, access, geteuid},
};
use std::{env, path::Path};

/// Checks that this user can run the cluster and mount it at `dir`.
pub(super) fn check(cluster: &Cluster, dir: &Path) -> Result<(), Failure> {
    check_fuse().map_err(|why| Failure::Unmountable(why.to_string()))?;
    check_data(cluster)?;
    check_mount_point(cluster, dir)
}

fn check_fuse() -> Result<(), Obstacle> {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_installed = env::split_paths(&path).any(|folder| folder.join("fusermount3").exists());
    match access("/dev/fuse", AccessFlags::W_OK) {
        Err(Errno::ENOENT) => Err(Obstacle::NoFuseDevice),
        Err(_) => Err(Obstacle::FuseDeviceClosed),
        Ok(()) if is_installed || geteuid().is_root() => Ok(()),
        Ok(()) => Err(Obstacle::NoFusermount),
    }
}

/// Checks that this user can run the cluster.
pub(super) fn check_data(cluster: &Cluster) -> Result<(), Failure> {
    let data = &cluster.data;
    if !find::fits_address(data) {
        return Err(Obstacle::DataPath(shell_word(data)).into());
    }
    let obstacle = match cluster.owner() {
        None if !entries(data)?.is_empty() => Obstacle::NotACluster(shell_word(data)),
        Some(owner) if owner != geteuid().as_raw() => Obstacle::OtherOwner(data.clone()),
        _ => return Ok(()),
    };
    Err(obstacle.into())
}

fn check_mount_point(cluster: &Cluster, dir: &Path) -> Result<(), Failure> {
    let is_recorded = cluster.dir().as_deref() == Some(dir);
    if !is_recorded && cluster.mount().pid().is_some() {
        return Err(Obstacle::MountedElsewhere(cluster.as_arguments()).into());
    }
    let obstacle = match find::mount_at(dir) {
        Some(Mount {
            master: Some(_), ..
        }) if is_recorded => return Ok(()),
        Some(_) => Obstacle::PointMounted(shell_word(dir)),
        None if !entries(dir)?.is_empty() => Obstacle::PointHasFiles(shell_word(dir)),
        None if cluster.data.starts_with(dir) => Obstacle::DataBelowPoint,
        None => return Ok(()),
    };
    Err(obstacle.into())
}
