//! Finds the cluster that a command line means. No function here waits for a mount.

use super::cluster::Cluster;
use crate::{
    failure::{Failure, machine},
    mounts::{self, Mount, clusters},
    obstacle::Obstacle,
};
use dfs_host::settings::parse_name;
use dfs_proto::checksum::Crc32c;
use nix::unistd::geteuid;
use std::{
    collections::BTreeSet,
    os::unix::ffi::OsStrExt,
    path::{Component, Path, PathBuf},
};

/// The longest file name of common file systems.
const NAME_BYTES_MAX: usize = 255;

/// The named mount point, or ~/dfs.
pub(super) fn mount_point(named: Option<&Path>) -> Result<PathBuf, Failure> {
    match named {
        Some(dir) => resolved(dir),
        None => resolved(&std::env::home_dir().ok_or(Obstacle::NoHome)?.join("dfs")),
    }
}

/// The cluster that `--data` names.
pub(super) fn in_folder(data: &Path) -> Result<Cluster, Failure> {
    resolved(data).map(|data| Cluster { data })
}

/// The cluster that was started at `dir` and is mounted there, or else the default for `dir`.
pub(super) fn of_mount_point(dir: &Path) -> Result<Cluster, Failure> {
    let mounted = mount_at(dir).as_ref().and_then(of_mount);
    if let Some(cluster) = mounted.filter(|cluster| cluster.dir().as_deref() == Some(dir)) {
        return Ok(cluster);
    }
    default_of(dir)
}

/// The cluster of a mount point in this user's state folder.
pub(super) fn default_of(dir: &Path) -> Result<Cluster, Failure> {
    let state = clusters::state_folder().ok_or(Obstacle::NoHome)?;
    let unique = in_folder(&state.join(unique_name(dir)))?;
    let Some(name) = plain_name(dir).filter(|_| unique.owner().is_none()) else {
        return Ok(unique);
    };
    let plain = in_folder(&state.join(&name))?;
    // /a/b and /a-b have the same plain name.
    let is_taken = plain
        .dir()
        .is_some_and(|other| other != dir && plain_name(&other) == Some(name));
    Ok(if is_taken { unique } else { plain })
}

/// This user's clusters that are mounted or lie in the default place.
pub(super) fn all() -> Vec<Cluster> {
    let mounts = mounts::all().unwrap_or_default();
    let stored = clusters::default_folders().map(|data| Cluster { data });
    let found: BTreeSet<_> = mounts.iter().filter_map(of_mount).chain(stored).collect();
    let is_own = |cluster: &Cluster| cluster.owner() == Some(geteuid().as_raw());
    found.into_iter().filter(is_own).collect()
}

/// The topmost mount on `dir`.
pub(super) fn mount_at(dir: &Path) -> Option<Mount> {
    mounts::all()
        .ok()?
        .into_iter()
        .rfind(|mount| mount.point == dir)
}

/// Whether a path can be part of an address in a comma-separated list.
pub(super) fn fits_address(path: &Path) -> bool {
    let fits = |text: &str| !text.contains(',') && parse_name(&format!("{text}/")).is_ok();
    path.to_str().is_some_and(fits)
}

/// The cluster behind a mount of root or this user.
pub(super) fn of_mount(mount: &Mount) -> Option<Cluster> {
    let master = mount
        .master
        .as_ref()
        .filter(|_| clusters::is_trusted(mount))?;
    let of = |address: &str| clusters::quickstart_of(&address.trim().parse().ok()?);
    master.split(',').find_map(of).map(|data| Cluster { data })
}

/// The usual name of a mount point's data folder, unless the daemons cannot use it.
fn plain_name(dir: &Path) -> Option<String> {
    let name = dir.to_str()?.replace('/', "-");
    (fits_address(dir) && name.len() <= NAME_BYTES_MAX).then_some(name)
}

/// A name for any mount point: the letters of its last component, and a checksum of the path.
fn unique_name(dir: &Path) -> String {
    let last = dir.file_name().unwrap_or_default().to_string_lossy();
    let letters: String = last
        .chars()
        .filter(char::is_ascii_alphanumeric)
        .take(40)
        .collect();
    let checksum = Crc32c::of(dir.as_os_str().as_bytes()).0;
    format!("{letters}-{checksum:08x}")
}

/// An absolute path without links, whose last components need not exist. Names inside a dfs mount
/// are not looked up, because that would wait through an outage.
fn resolved(path: &Path) -> Result<PathBuf, Failure> {
    let doing = format!("resolve {}", path.display());
    let (mut real, all) = (PathBuf::new(), mounts::table()?);
    for component in std::path::absolute(path)
        .map_err(machine(doing))?
        .components()
    {
        if component == Component::ParentDir {
            real.pop();
        } else {
            real.push(component);
            if mounts::mount_of(&real, &all).is_none_or(|mount| mount.master.is_none()) {
                real = real.canonicalize().unwrap_or(real);
            }
        }
    }
    Ok(real)
}
