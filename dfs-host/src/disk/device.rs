//! Asks the kernel about the file system and the block devices below a directory.

use super::syscalls;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, fstatfs};
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

/// A btrfs. The device numbers of its files name subvolumes, and no disk.
#[derive(Clone, Copy)]
pub(crate) struct Btrfs {
    /// The halves of its UUID.
    pub(super) id: [u64; 2],
    /// The number of its devices.
    pub(super) devices: u64,
}

impl Btrfs {
    /// The file system of a file, if that is btrfs.
    pub(crate) fn of(file: &File) -> Option<Btrfs> {
        if fstatfs(file).ok()?.filesystem_type() != BTRFS_SUPER_MAGIC {
            return None;
        }
        let [_, devices, high, low, ..] = syscalls::btrfs_info(file).ok()?;
        let id = [high, low].map(u64::from_be);
        Some(Btrfs { id, devices })
    }

    /// The folders of its devices in /sys. A unit with `PrivateDevices` has none of them in /dev.
    fn folders(self) -> impl Iterator<Item = PathBuf> {
        let mut uuid = format!("{:016x}{:016x}", self.id[0], self.id[1]);
        for at in [8, 13, 18, 23] {
            uuid.insert(at, '-');
        }
        let entries = fs::read_dir(format!("/sys/fs/btrfs/{uuid}/devices"));
        entries
            .into_iter()
            .flatten()
            .flatten()
            .map(|one| one.path())
    }
}

/// Whether a device spins. A file system without a known device, such as tmpfs or ZFS, does not.
pub(super) fn is_rotational(folder: &Path, btrfs: Option<Btrfs>) -> bool {
    let own = fs::metadata(folder).ok().map(|it| {
        let (major, minor) = (libc::major(it.dev()), libc::minor(it.dev()));
        PathBuf::from(format!("/sys/dev/block/{major}:{minor}"))
    });
    let mut devices = btrfs.into_iter().flat_map(Btrfs::folders).chain(own);
    devices.any(|device| flag(&device) == Some(true))
}

fn flag(device: &Path) -> Option<bool> {
    // A partition has the queue of its disk.
    ["queue", "../queue"].into_iter().find_map(|queue| {
        let text = fs::read_to_string(device.join(queue).join("rotational"));
        Some(text.ok()?.trim() == "1")
    })
}
