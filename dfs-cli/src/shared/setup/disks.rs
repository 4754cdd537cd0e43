//! Inspects and prepares data folders. The daemons validate their markers in full.

use crate::shared::{
    failure::{Failure, Obstacle, machine},
    listing,
};
use dfs_host::folder;
use dfs_proto::id::{DiskId, FilesystemId, MinionId};
use dfs_trust::Credentials;
use nix::{
    errno::Errno,
    fcntl::{AtFlags, OFlag, openat},
    sys::stat::Mode,
    unistd::{fchownat, geteuid},
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The entries that a minion creates in a data folder. The marker comes last, as it must in a removal.
pub(crate) const MINION_ENTRIES: [&str; 16] = [
    "blocks",
    "keepsake",
    "scrubbed",
    "secured",
    "masters",
    "address",
    "http",
    "socket",
    "socket.loans",
    "lock",
    "accepted",
    "draining",
    "sealed",
    "class",
    "probe",
    "marker",
];

/// The user of the units of master and minion.
pub(crate) const UNIT_USER: &str = "dfs";

/// The folders that systemd empties at boot, or of old files.
const TEMPORARY: [&str; 2] = ["/tmp", "/var/tmp"];

/// A user and a group.
pub(crate) type Owner = (u32, u32);

/// A data folder of a registered minion.
pub(crate) struct Disk {
    pub(crate) folder: PathBuf,
    pub(crate) filesystem: FilesystemId,
    pub(crate) minion: MinionId,
    pub(crate) id: DiskId,
}

impl Disk {
    pub(crate) fn at(folder: &Path) -> Option<Disk> {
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

/// The file system that a master's marker names.
pub(crate) fn filesystem_in(marker: &Path) -> Option<FilesystemId> {
    let marker: serde_json::Value = serde_json::from_slice(&fs::read(marker).ok()?).ok()?;
    marker["filesystem"].as_str()?.parse().ok()
}

/// Whether a daemon holds the folder's lock.
pub(crate) fn is_locked(data: &Path) -> bool {
    File::open(data.join(folder::LOCK_FILE)).is_ok_and(|lock| lock.try_lock_shared().is_err())
}

/// The entries of a folder, without that of the local file system.
pub(crate) fn entries(folder: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut all = listing::entries(folder)?;
    all.retain(|path| !path.ends_with("lost+found"));
    Ok(all)
}

/// Refuses a new data folder with other files, because the minion's user becomes its owner.
pub(crate) fn check_unused(data: &Path) -> Result<(), Failure> {
    let of_minion = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        MINION_ENTRIES.contains(&&*name) || folder::is_draft(&name, &MINION_ENTRIES)
    };
    match Disk::at(data).is_some() || entries(data)?.iter().all(of_minion) {
        true => Ok(()),
        false => Err(Obstacle::DataInUse(data.display().to_string()).into()),
    }
}

/// Refuses a new data folder that the system deletes, or that a unit's user cannot reach.
pub(crate) fn check_for_unit(data: &Path) -> Result<(), Obstacle> {
    let existing = data
        .ancestors()
        .find_map(|folder| folder.canonicalize().ok());
    let existing = existing.unwrap_or_else(|| data.to_owned());
    let shown = || data.display().to_string();
    if TEMPORARY.iter().any(|folder| existing.starts_with(folder)) {
        return Err(Obstacle::DataTemporary(shown()));
    }
    // The folder itself is handed over, and missing parents are created open to all users.
    let target = data.canonicalize().unwrap_or_else(|_| data.to_owned());
    let Some(parent) = target.ancestors().skip(1).find(|folder| folder.exists()) else {
        return Ok(());
    };
    let mut test = Command::new("setpriv");
    test.args(["--reuid", UNIT_USER, "--regid", UNIT_USER, "--init-groups"]);
    match test.args(["test", "-x"]).arg(parent).output() {
        // A message means that the test itself could not run.
        Ok(ended) if !ended.status.success() && ended.stderr.is_empty() => {
            Err(Obstacle::DataUnreachable(shown()))
        }
        _ => Ok(()),
    }
}

/// Creates a private folder if needed, and gives it and its key files to a daemon's user.
pub(crate) fn hand_over(path: &Path, owner: Option<Owner>) -> Result<(), Failure> {
    let handed = open_folder(path).and_then(|folder| {
        let Some((user, group)) = owner else {
            return Ok(());
        };
        let (user, group) = (Some(user.into()), Some(group.into()));
        for name in Credentials::FILES.into_iter().chain(["."]) {
            match fchownat(&folder, name, user, group, AtFlags::AT_SYMLINK_NOFOLLOW) {
                Err(Errno::ENOENT) => {}
                other => other?,
            }
        }
        Ok(())
    });
    handed.map_err(machine(format!("prepare {}", path.display())))
}

/// Gives a data folder to the minion's user, whose number may differ from that of an earlier system.
pub(crate) fn adopt(path: &Path, owner: Option<Owner>) -> Result<(), Failure> {
    let Ok(earlier) = path
        .join("marker")
        .symlink_metadata()
        .map(|marker| marker.uid())
    else {
        return hand_over(path, owner);
    };
    let Some((user, group)) = owner.filter(|(user, _)| *user != earlier) else {
        return Ok(());
    };
    hand_over(path, owner)?;
    let mut chown = Command::new("chown");
    chown.args([
        "-Rh",
        &format!("--from={earlier}"),
        &format!("{user}:{group}"),
    ]);
    chown.args(
        MINION_ENTRIES
            .iter()
            .map(|name| path.join(name))
            .filter(|entry| entry.exists()),
    );
    let ended = chown.status().and_then(|status| {
        status
            .success()
            .then_some(())
            .ok_or(io::Error::other("chown has failed"))
    });
    ended.map_err(machine(format!("prepare {}", path.display())))
}

/// Creates and opens a folder. Follows only the links of root and the caller: with its own link, a
/// daemon's user could obtain any folder.
fn open_folder(path: &Path) -> io::Result<File> {
    folder::create(path)?;
    let mut at = File::open("/")?;
    for name in &std::path::absolute(path)? {
        let open = |flag| {
            openat(
                &at,
                name,
                OFlag::O_PATH | OFlag::O_CLOEXEC | flag,
                Mode::empty(),
            )
        };
        let entry = File::from(open(OFlag::O_NOFOLLOW)?);
        let known = entry.metadata()?;
        at = match known.is_symlink() {
            false => entry,
            true if [0, geteuid().as_raw()].contains(&known.uid()) => {
                open(OFlag::O_DIRECTORY)?.into()
            }
            true => {
                let why = format!("{name:?} is another user's link; name its target instead");
                return Err(io::Error::other(why));
            }
        };
    }
    Ok(at)
}

/// Removes a file or a tree, if it exists.
pub(crate) fn remove(path: &Path) -> Result<(), Failure> {
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(machine(format!("remove {}", path.display()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_drafts_of_a_killed_minion_leave_a_folder_unused() {
        let disk = tempfile::tempdir().unwrap();
        for name in ["marker.new", "masters.new", "sealed.new", ".new-a1B2c3"] {
            File::create(disk.path().join(name)).unwrap();
            check_unused(disk.path()).expect(name);
        }
        File::create(disk.path().join("thesis.new")).unwrap();
        check_unused(disk.path()).expect_err("a user's file");
    }

    #[test]
    fn an_unreadable_folder_is_not_unused() {
        let disk = tempfile::tempdir().unwrap();
        let data = disk.path().join("data");
        check_unused(&data).expect("a missing folder is unused");
        // Even root cannot list a link to itself.
        std::os::unix::fs::symlink(&data, &data).unwrap();
        check_unused(&data).expect_err("its entries are unknown");
    }
}

#[cfg(test)]
mod as_root {
    use super::*;

    #[test]
    fn the_disk_of_an_earlier_system_passes_to_the_new_user() {
        let disk = tempfile::tempdir().unwrap();
        fs::create_dir(disk.path().join("blocks")).unwrap();
        let files = ["marker", "blocks/1", "other"]
            .map(|name| File::create(disk.path().join(name)).unwrap());
        adopt(disk.path(), Some((77, 77))).unwrap();
        assert_eq!(
            files.map(|file| file.metadata().unwrap().uid()),
            [77, 77, 0]
        );
    }
}
