//! Asks the kernel about the block device below a directory.

use crate::procfs::mounts;
use std::{fs, os::unix::fs::MetadataExt, path::Path};

/// Whether the device spins. A file system without a known device, such as tmpfs or ZFS, does not.
pub(super) fn is_rotational(folder: &Path) -> bool {
    let own = fs::metadata(folder).ok().and_then(|it| flag(it.dev()));
    own.or_else(|| flag(source(folder)?)).unwrap_or(false)
}

/// The device that the folder's mount names. Files on btrfs carry another number.
fn source(folder: &Path) -> Option<u64> {
    let all = mounts::all().ok()?.into_iter();
    let above = all.filter(|mount| folder.starts_with(&mount.point));
    let mount = above.max_by_key(|mount| mount.point.as_os_str().len())?;
    let device = Some(mount.source).filter(|source| source.starts_with("/dev/"))?;
    Some(fs::metadata(device).ok()?.rdev())
}

fn flag(device: u64) -> Option<bool> {
    let (major, minor) = (libc::major(device), libc::minor(device));
    // A partition has the queue of its disk.
    ["queue", "../queue"].into_iter().find_map(|queue| {
        let text = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/{queue}/rotational"));
        Some(text.ok()?.trim() == "1")
    })
}
