//! Inspects and prepares data folders. The daemons validate their markers in full.

use crate::{
    failure::{Failure, machine},
    obstacle::Obstacle,
};
use dfs_host::folder;
use dfs_proto::id::{DiskId, FilesystemId, MinionId};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::lchown,
    path::{Path, PathBuf},
};

/// The entries that a minion creates in a data folder. The marker comes last, as it must in a removal.
pub(super) const MINION_ENTRIES: [&str; 7] = [
    "blocks", "keepsake", "scrubbed", "address", "socket", "lock", "marker",
];

/// A user and a group.
pub(super) type Owner = (u32, u32);

/// A data folder of a registered minion.
pub(super) struct Disk {
    pub(super) folder: PathBuf,
    pub(super) filesystem: FilesystemId,
    pub(super) minion: MinionId,
    pub(super) id: DiskId,
}

impl Disk {
    pub(super) fn at(folder: &Path) -> Option<Disk> {
        let marker = fs::read_to_string(folder.join("marker")).ok()?;
        let value = |key| marker.lines().find_map(|line| line.strip_prefix(key));
        Some(Disk {
            folder: folder.to_owned(),
            filesystem: value("filesystem ")?.parse().ok()?,
            minion: MinionId(value("minion ")?.parse().ok()?),
            id: DiskId(u64::from_str_radix(value("disk ")?, 16).ok()?),
        })
    }
}

/// Whether a daemon holds the folder's lock.
pub(super) fn is_locked(data: &Path) -> bool {
    File::open(data.join(folder::LOCK_FILE)).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

/// The entries of a folder, without that of the local file system.
pub(super) fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let all = fs::read_dir(folder).into_iter().flatten().flatten();
    all.map(|entry| entry.path())
        .filter(|path| !path.ends_with("lost+found"))
}

/// Refuses a new data folder with other files, because the minion's user becomes its owner.
pub(super) fn check_unused(data: &Path) -> Result<(), Obstacle> {
    let of_minion = |path: PathBuf| MINION_ENTRIES.iter().any(|name| path.ends_with(name));
    match data.join("marker").exists() || entries(data).all(of_minion) {
        true => Ok(()),
        false => Err(Obstacle::DataInUse(data.display().to_string())),
    }
}

/// Creates a private folder if needed, and gives it and its entries to a daemon's user.
pub(super) fn hand_over(path: &Path, owner: Option<Owner>) -> Result<(), Failure> {
    let handed = folder::create(path).and_then(|()| {
        let Some((user, group)) = owner else {
            return Ok(());
        };
        let mut all = entries(path).chain([path.canonicalize()?]);
        all.try_for_each(|path| lchown(path, Some(user), Some(group)))
    });
    handed.map_err(machine(format!("prepare {}", path.display())))
}

/// Removes a file or a tree, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), Failure> {
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(machine(format!("remove {}", path.display()))),
    }
}
