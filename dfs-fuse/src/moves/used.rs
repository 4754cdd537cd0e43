//! Finds the working directories and mount points in a mount. The kernel shows them only in /proc.

use dfs_host::procfs::mounts;
use dfs_proto::id::InodeId;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::ffi::OsStrExt,
    path::PathBuf,
};

/// The kernel appends this to the path of an entry that it has dropped.
pub(super) const DROPPED: &[u8] = b" (deleted)";

/// Returns the working directories on the device `MAJOR:MINOR`, and whether each path ends in [`DROPPED`].
pub(super) fn working_directories(device: &str) -> BTreeMap<InodeId, bool> {
    let of = |process: fs::DirEntry| {
        let link = process.path().join("cwd");
        // With these flags, the kernel sends no request to a mount.
        let flags = AtFlags::STATX_DONT_SYNC | AtFlags::NO_AUTOMOUNT;
        let found = statx(CWD, &link, flags, StatxFlags::INO).ok()?;
        let is_here = format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) == device;
        // Inodes of snapshots have the top bit, and never move.
        let path = (is_here && found.stx_ino >> 63 == 0)
            .then(|| fs::read_link(link))?
            .ok()?;
        Some((
            InodeId(found.stx_ino),
            path.as_os_str().as_bytes().ends_with(DROPPED),
        ))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(of).collect()
}

/// Returns the mount points on a device, by the kernel's paths from its root.
pub(super) fn mount_points(device: &str) -> BTreeSet<PathBuf> {
    let (all, mut points) = (mounts::all().unwrap_or_default(), BTreeSet::new());
    for ours in all.iter().filter(|mount| mount.device == device) {
        let others = all.iter().filter(|mount| mount.point != ours.point);
        let below = others.filter_map(|mount| mount.point.strip_prefix(&ours.point).ok());
        points.extend(below.map(|path| ours.root.join(path)));
    }
    points
}
