//! Validates and initialises the master's data folder through its marker file.
//!
//! The marker `dfs-master` records the format and the file system id. It is written before anything
//! else, and again with `made` set once log and tables exist. An interrupted first start is
//! therefore redone, while a folder that lost its log, tables or marker is rejected.

use dfs_host::disk::{self, Disk};
use dfs_proto::id::FilesystemId;
use serde::{Deserialize, Serialize};
use std::io;

/// The marker's file.
const MARKER: &str = "dfs-master";
const MARKER_NEW: &str = "dfs-master.new";
/// This file records that a later master has replaced this one.
const REPLACED: &str = "replaced";
/// This file records that the minions' standby copies are ahead of this folder's log.
const FORGETFUL: &str = "forgetful";
/// This file has the last entry of the standby copies that a recovery has given up.
const DISCARDED: &str = "discarded";
const DISCARDED_NEW: &str = "discarded.new";
/// The format version of log and tables together.
const FORMAT: u32 = 1;
/// Files that an uninitialised folder may contain.
const OTHERS: [&str; 5] = ["lock", "address", "http", "socket", MARKER_NEW];

/// The contents of the marker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Marker {
    format: u32,
    filesystem: String,
    made: bool,
}

/// The reason for rejecting a data folder.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// I/O failed.
    #[error("cannot read or write the master's data folder: {0}")]
    Io(#[from] io::Error),
    /// The marker cannot be parsed.
    #[error(
        "the file `dfs-master` in the data folder is damaged: {0}; restore it from a copy of \
         this folder"
    )]
    Damaged(String),
    /// The format version is unsupported.
    #[error(
        "the data folder has format {0} and this build of dfs-master knows format 1: use the build \
         that wrote it, or a newer one"
    )]
    Format(u32),
    /// A master with this later epoch has replaced the folder's master.
    #[error(
        "this data folder belongs to a master that was replaced: a newer master (epoch {0}) \
         was recovered from a copy, and minions have followed it. Do not use this folder: move \
         it away. Only if the newer master is stopped permanently and you want to discard its \
         changes, remove the file `replaced` in this folder and the folder keepsake/ of each \
         minion"
    )]
    Replaced(u64),
    /// The folder was rolled back to an earlier state.
    #[error(
        "the log in this data folder lacks synced entries that the minions' standby copies \
         have: the folder, its disk or the machine was set back to an earlier state, lost \
         acknowledged writes, or was rebuilt from an older backup or copy. Do not use this folder: \
         move it away, and rebuild it with `dfs-master recover --from` and all minions. Only if \
         you want to roll back the whole file system, remove the file `forgetful` in this folder \
         and the folder keepsake/ of each minion, including stopped ones"
    )]
    RolledBack,
    /// The folder contains this entry but no marker.
    #[error(
        "the data folder holds {0:?} and no file `dfs-master`, so it is incomplete or does not \
         belong to a master: choose an empty folder with --data, or put the missing file back"
    )]
    Foreign(String),
}

/// The reason why a master must not start from a folder again.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outdated {
    /// A master with this later epoch has taken over.
    Replaced(u64),
    /// The minions' standby copies are ahead of the folder's log.
    RolledBack,
}

impl From<Outdated> for FolderError {
    fn from(how: Outdated) -> FolderError {
        match how {
            Outdated::Replaced(by) => FolderError::Replaced(by),
            Outdated::RolledBack => FolderError::RolledBack,
        }
    }
}

/// A valid data folder.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Home {
    /// The file system.
    pub filesystem: FilesystemId,
    /// Whether log and tables have been created.
    pub made: bool,
}

/// Validates a folder. An empty folder gets a marker with the file system id from `new`.
pub fn open(disk: &dyn Disk, new: impl FnOnce() -> FilesystemId) -> Result<Home, FolderError> {
    if let Some(how) = outdated(disk)? {
        return Err(how.into());
    }
    if let Some(marker) = read(disk)? {
        let filesystem = marker.filesystem.parse::<FilesystemId>();
        let filesystem = filesystem.map_err(|error| FolderError::Damaged(error.to_string()))?;
        return Ok(Home {
            filesystem,
            made: marker.made,
        });
    }
    let mut names = disk.list("")?;
    names.extend(
        listed(disk, "log")?
            .into_iter()
            .map(|name| format!("log/{name}")),
    );
    names.extend(
        listed(disk, "tables")?
            .into_iter()
            .map(|name| format!("tables/{name}")),
    );
    if let Some(other) = names
        .into_iter()
        .find(|name| !OTHERS.contains(&name.as_str()))
    {
        return Err(FolderError::Foreign(other));
    }
    let home = Home {
        filesystem: new(),
        made: false,
    };
    write(disk, home)?;
    Ok(home)
}

/// Records that the log and tables of a new folder exist and are synced.
pub fn made(disk: &dyn Disk, home: Home) -> Result<(), FolderError> {
    write(disk, Home { made: true, ..home })
}

/// Durably marks the folder as outdated, so that later starts fail.
pub fn end(disk: &dyn Disk, how: Outdated) -> Result<(), FolderError> {
    let (name, text) = match how {
        Outdated::Replaced(by) => (REPLACED, format!("{by}\n")),
        Outdated::RolledBack => (FORGETFUL, String::new()),
    };
    let file = match disk.create(name) {
        Err(there) if there.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        made => made?,
    };
    file.write_at(&[text.as_bytes()], 0)?;
    file.sync()?;
    Ok(disk.sync_folder("")?)
}

/// Durably allows the master to replace standby copies that end at entry `index` or before.
pub fn discard(disk: &dyn Disk, index: u64) -> io::Result<()> {
    let text = format!("{index}\n");
    disk::replace(disk, DISCARDED, DISCARDED_NEW, &[text.as_bytes()])
}

/// Reads the entry of [`discard`]. An absent or unreadable file gives up no copy.
pub fn discarded(disk: &dyn Disk) -> u64 {
    let mut bytes = [0; 32];
    let read = disk
        .open(DISCARDED)
        .and_then(|file| file.read_at(&mut bytes, 0));
    let text = String::from_utf8_lossy(&bytes[..read.unwrap_or(0)]);
    text.trim().parse().unwrap_or(0)
}

/// Reads the outdated mark. The file's existence counts, regardless of its contents.
fn outdated(disk: &dyn Disk) -> Result<Option<Outdated>, FolderError> {
    for name in [REPLACED, FORGETFUL] {
        let file = match disk.open(name) {
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut bytes = [0; 32];
        let length = file.read_at(&mut bytes, 0)?;
        let by = String::from_utf8_lossy(&bytes[..length]);
        return Ok(Some(match name {
            REPLACED => Outdated::Replaced(by.trim().parse().unwrap_or(0)),
            _ => Outdated::RolledBack,
        }));
    }
    Ok(None)
}

fn listed(disk: &dyn Disk, folder: &str) -> Result<Vec<String>, FolderError> {
    match disk.list(folder) {
        Ok(names) => Ok(names),
        Err(absent) if absent.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(other) => Err(other.into()),
    }
}

fn read(disk: &dyn Disk) -> Result<Option<Marker>, FolderError> {
    let file = match disk.open(MARKER) {
        Ok(file) => file,
        Err(absent) if absent.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(other) => return Err(other.into()),
    };
    let mut bytes = [0u8; 1024];
    let length = file.read_at(&mut bytes, 0)?;
    let format = serde_json::from_slice::<serde_json::Value>(&bytes[..length]);
    let format = format.map_err(|error| FolderError::Damaged(error.to_string()))?;
    match format.get("format").and_then(serde_json::Value::as_u64) {
        Some(known) if known == u64::from(FORMAT) => {}
        Some(other) => {
            return Err(FolderError::Format(
                u32::try_from(other).unwrap_or(u32::MAX),
            ));
        }
        None => return Err(FolderError::Damaged("it names no format".to_owned())),
    }
    let marker = serde_json::from_slice(&bytes[..length]);
    marker
        .map(Some)
        .map_err(|error| FolderError::Damaged(error.to_string()))
}

fn write(disk: &dyn Disk, home: Home) -> Result<(), FolderError> {
    let Home { filesystem, made } = home;
    let marker = Marker {
        format: FORMAT,
        filesystem: filesystem.to_string(),
        made,
    };
    let mut text = serde_json::to_vec_pretty(&marker).map_err(io::Error::other)?;
    text.push(b'\n');
    Ok(disk::replace(disk, MARKER, MARKER_NEW, &[&text])?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;
    use std::sync::Arc;

    fn fresh() -> Arc<SimulatedDisk> {
        SimulatedDisk::new(1, 1 << 20)
    }

    fn put(disk: &SimulatedDisk, name: &str, text: &str) {
        disk.create(name)
            .and_then(|file| file.write_at(&[text.as_bytes()], 0))
            .expect("written");
    }

    #[test]
    fn a_new_folder_is_initialised_and_reopened() {
        let disk = fresh();
        put(&disk, "lock", "1");
        let home = open(&*disk, || FilesystemId(9)).expect("made");
        assert_eq!(
            home,
            Home {
                filesystem: FilesystemId(9),
                made: false
            }
        );
        assert_eq!(open(&*disk, || FilesystemId(8)).expect("opened"), home);
        made(&*disk, home).expect("written");
        assert!(open(&*disk, || FilesystemId(8)).expect("opened").made);
    }

    #[test]
    fn a_replaced_or_rolled_back_master_does_not_restart() {
        for how in [Outdated::Replaced(4711), Outdated::RolledBack] {
            let disk = fresh();
            let home = open(&*disk, || FilesystemId(9)).expect("made");
            made(&*disk, home).expect("written");
            for _ in 0..2 {
                end(&*disk, how).expect("written");
                disk.crash(disk::Crash::PowerAtWorst);
                let refused = open(&*disk, || FilesystemId(8)).expect_err("refused");
                let why = FolderError::from(how).to_string();
                assert_eq!(refused.to_string(), why);
            }
        }
    }

    #[test]
    fn foreign_and_damaged_folders_are_rejected() {
        let foreign = fresh();
        put(&foreign, "holiday.jpg", "x");
        let refused = open(&*foreign, || FilesystemId(9))
            .expect_err("refused")
            .to_string();
        assert!(
            refused.contains("holiday.jpg") && refused.contains("--data"),
            "{refused}"
        );

        let headless = fresh();
        headless.create_folder("log").expect("made");
        put(&headless, "log/anchor", "x");
        let refused = open(&*headless, || FilesystemId(9))
            .expect_err("refused")
            .to_string();
        assert!(refused.contains("log/anchor"), "{refused}");

        let newer = fresh();
        put(&newer, MARKER, r#"{"format": 2, "something": true}"#);
        assert!(matches!(
            open(&*newer, || FilesystemId(9)),
            Err(FolderError::Format(2))
        ));

        let damaged = fresh();
        put(&damaged, MARKER, "\0\0\0\0");
        assert!(matches!(
            open(&*damaged, || FilesystemId(9)),
            Err(FolderError::Damaged(_))
        ));
    }
}
