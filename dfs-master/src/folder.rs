//! Validates and initialises the master's data folder through its marker file.
//!
//! The marker `dfs-master` records the format and the file system id. It is written before anything
//! else, and again with `made` set once log and tables exist. An interrupted first start is
//! therefore redone, while a folder that lost its log, tables or marker is rejected.

use crate::earlier::{PARTIAL_IMAGE, USED_SPACE};
use dfs_host::{
    disk::{self, Disk},
    folder::is_draft,
};
use dfs_proto::{id::FilesystemId, wire::Remembered};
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
/// This file records that the master was removed from its group.
const REMOVED: &str = "removed";
/// This file records a `dfs master keep` whose group has not formed again.
pub const KEPT: &str = "kept";
/// This file records that the master has notified `no_leader`, and not yet the end.
pub const LEADERLESS: &str = "leaderless";
/// This file has the charts of the console.
pub const CHARTS: &str = "charts";
/// The temporary name of [`CHARTS`].
pub const CHARTS_NEW: &str = "charts.new";
/// This folder has the stores that the master gave up for those of its group.
const FORMER: &str = "former";
/// The format version of log and tables together, of a master that was always alone.
const FORMAT: u32 = 1;
/// The format of a group's member, which earlier builds must refuse.
const MEMBER_FORMAT: u32 = 2;
/// The format of a folder with pinned snapshots or stripes, which earlier builds would discard.
const PINS_FORMAT: u32 = 3;
/// The format of a folder with the index of changes, which earlier builds would not maintain.
const INDEX_FORMAT: u32 = 4;
/// The format of a folder at the newest format level, whose commands the previous release would apply by other rules.
const LEVEL_FORMAT: u32 = 5;
/// The member id of a file system's first master.
pub const FOUNDER: u32 = 1;
/// Files that an uninitialised folder may contain, besides drafts.
const OTHERS: [&str; 9] = [
    disk::PROBE,
    Remembered::FILE,
    "lock",
    "address",
    "http",
    "socket",
    USED_SPACE,
    CHARTS,
    LEADERLESS,
];

/// The contents of the marker.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Marker {
    format: u32,
    filesystem: String,
    made: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    member: Option<MemberMark>,
}

/// The place of a folder's log in a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct MemberMark {
    /// The member id, which names this log for ever (M8).
    pub id: u32,
    /// The epoch of the last recovery, or 0.
    pub lineage: u64,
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
        "the data folder has format {0} and this build of dfs-master knows formats 1 to {LEVEL_FORMAT}: use the build \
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
    /// The master is no longer a member of its group.
    #[error(
        "this master was removed from its group. To add it again, run `dfs invite master` on another \
         machine, and its line here"
    )]
    Removed,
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
    /// The master was removed from its group.
    Removed,
}

impl From<Outdated> for FolderError {
    fn from(how: Outdated) -> FolderError {
        match how {
            Outdated::Replaced(by) => FolderError::Replaced(by),
            Outdated::RolledBack => FolderError::RolledBack,
            Outdated::Removed => FolderError::Removed,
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
    /// Set once other masters may have received entries of the log. If the folder is not `made`, its
    /// master must fetch everything from them.
    pub member: Option<MemberMark>,
}

/// Validates a folder. An empty folder gets a marker with the file system id from `new`.
pub fn open(disk: &dyn Disk, new: impl FnOnce() -> FilesystemId) -> Result<Home, FolderError> {
    if let Some(home) = find(disk)? {
        return Ok(home);
    }
    let home = Home {
        filesystem: new(),
        made: false,
        member: None,
    };
    write(disk, home)?;
    Ok(home)
}

/// Validates a folder. Returns `None` for an empty one.
pub fn find(disk: &dyn Disk) -> Result<Option<Home>, FolderError> {
    if let Some(how) = outdated(disk)? {
        return Err(how.into());
    }
    if let Some(marker) = read(disk)? {
        let filesystem = marker.filesystem.parse::<FilesystemId>();
        let filesystem = filesystem.map_err(|error| FolderError::Damaged(error.to_string()))?;
        return Ok(Some(Home {
            filesystem,
            made: marker.made,
            member: marker.member,
        }));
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
    let own = [&OTHERS[..], &MEMBER_ENTRIES].concat();
    if let Some(other) = names
        .into_iter()
        .find(|name| !OTHERS.contains(&name.as_str()) && !is_draft(name, &own))
    {
        return Err(FolderError::Foreign(other));
    }
    Ok(None)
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
        Outdated::Removed => (REMOVED, String::new()),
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

/// Reads the addresses of the group, as this folder's master last knew them.
pub fn group(disk: &dyn Disk) -> Option<Remembered> {
    let mut bytes = [0; 8192];
    let read = disk
        .open(Remembered::FILE)
        .and_then(|file| file.read_at(&mut bytes, 0));
    Remembered::parse(str::from_utf8(&bytes[..read.ok()?]).ok()?)
}

/// Saves the addresses of the group durably.
pub fn save_group(disk: &dyn Disk, group: &Remembered) -> io::Result<()> {
    let text = group.to_string();
    disk::replace(disk, Remembered::FILE, "masters.new", &[text.as_bytes()])
}

/// The entries of a member's folder. The marker comes last, as it must in a removal.
pub const MEMBER_ENTRIES: [&str; 12] = [
    KEPT,
    "log",
    "tables",
    "reserve",
    PARTIAL_IMAGE,
    Remembered::FILE,
    DISCARDED,
    USED_SPACE,
    CHARTS,
    FORGETFUL,
    REMOVED,
    MARKER,
];

/// The contents of a master's folder before `dfs join`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Leftover {
    /// No log.
    Nothing,
    /// The log of the member with this id.
    Member(u32),
    /// A log that no group continues, or that cannot be judged.
    Outdated,
}

/// Looks at a folder without its lock.
pub fn leftover(data: &std::path::Path) -> Leftover {
    let Ok(text) = std::fs::read_to_string(data.join(MARKER)) else {
        return Leftover::Nothing;
    };
    let member = serde_json::from_str::<Marker>(&text)
        .ok()
        .and_then(|marker| marker.member);
    match member.filter(|_| !data.join(REPLACED).exists()) {
        Some(mark) => Leftover::Member(mark.id),
        None => Leftover::Outdated,
    }
}

/// Links a stopped member's files into `former/`, in place of earlier ones. That is a data folder too.
pub fn set_aside(data: &std::path::Path) -> io::Result<()> {
    let former = data.join(FORMER);
    if former.exists() {
        std::fs::remove_dir_all(&former)?;
    }
    for folder in ["log", "tables"] {
        std::fs::create_dir_all(former.join(folder))?;
        for entry in std::fs::read_dir(data.join(folder))? {
            let entry = entry?;
            std::fs::hard_link(entry.path(), former.join(folder).join(entry.file_name()))?;
        }
    }
    std::fs::hard_link(data.join(MARKER), former.join(MARKER))
}

/// Deletes the log's files.
pub fn clear_log(disk: &dyn Disk) -> Result<(), FolderError> {
    for name in listed(disk, "log")? {
        disk.remove(&format!("log/{name}"))?;
    }
    Ok(())
}

/// Reads the outdated mark. The file's existence counts, regardless of its contents.
fn outdated(disk: &dyn Disk) -> Result<Option<Outdated>, FolderError> {
    for name in [REPLACED, FORGETFUL, REMOVED] {
        let file = match disk.open(name) {
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => continue,
            opened => opened?,
        };
        let mut bytes = [0; 32];
        let length = file.read_at(&mut bytes, 0)?;
        let by = String::from_utf8_lossy(&bytes[..length]);
        return Ok(Some(match name {
            REPLACED => Outdated::Replaced(by.trim().parse().unwrap_or(0)),
            REMOVED => Outdated::Removed,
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
        Some(known) if (u64::from(FORMAT)..=LEVEL_FORMAT.into()).contains(&known) => {}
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

/// Replaces the marker durably.
pub fn write(disk: &dyn Disk, home: Home) -> Result<(), FolderError> {
    let Home {
        filesystem,
        made,
        member,
    } = home;
    let earlier = read(disk).ok().flatten().map(|marker| marker.format);
    let format = member.map_or(FORMAT, |_| MEMBER_FORMAT);
    let marker = Marker {
        format: earlier
            .filter(|earlier| *earlier >= PINS_FORMAT)
            .unwrap_or(format),
        member,
        filesystem: filesystem.to_string(),
        made,
    };
    save(disk, &marker)
}

/// Makes earlier builds refuse the folder.
pub fn raise_format(disk: &dyn Disk) -> Result<(), FolderError> {
    raise(disk, PINS_FORMAT)
}

/// The format that a master has last given its folder.
#[derive(Debug, Default)]
pub struct Raised(u32);

impl Raised {
    /// Makes the builds refuse the folder that lack the index of changes, or the format level of tables that are `is_latest`.
    pub fn cover(&mut self, disk: &dyn Disk, is_latest: bool) -> Result<(), FolderError> {
        let format = if is_latest {
            LEVEL_FORMAT
        } else {
            INDEX_FORMAT
        };
        if self.0 < format {
            raise(disk, format)?;
            self.0 = format;
        }
        Ok(())
    }

    /// Whether the folder may have an index of changes.
    pub fn admits_index(&self) -> bool {
        self.0 >= INDEX_FORMAT
    }
}

fn raise(disk: &dyn Disk, format: u32) -> Result<(), FolderError> {
    match read(disk)?.filter(|marker| marker.format < format) {
        Some(marker) => save(disk, &Marker { format, ..marker }),
        None => Ok(()),
    }
}

fn save(disk: &dyn Disk, marker: &Marker) -> Result<(), FolderError> {
    let mut text = serde_json::to_vec_pretty(marker).map_err(io::Error::other)?;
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
                made: false,
                member: None,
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
    fn a_cleared_member_is_empty_whichever_file_or_draft_it_had() {
        let manual = include_str!("../../docs/internals/on-disk.md");
        let rows = manual
            .lines()
            .skip_while(|line| !line.starts_with("| `dfs-master`"));
        let cells = rows.map_while(|row| row.split('|').nth(1));
        let files: Vec<_> = cells
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            // `dfs join` does not clear the folder of a replaced master.
            .filter(|name| !name.contains('/') && *name != REPLACED)
            .collect();
        assert!(files.contains(&DISCARDED), "{files:?}");
        let drafts = files.iter().map(|name| format!("{name}.new"));
        let refused: Vec<_> = (files.iter().map(ToString::to_string))
            .chain(drafts)
            .chain([".new-a1B2c3".to_owned()])
            .filter(|name| !MEMBER_ENTRIES.contains(&name.as_str()))
            .filter(|name| {
                let disk = fresh();
                put(&disk, name, "");
                !matches!(find(&*disk), Ok(None))
            })
            .collect();
        assert!(refused.is_empty(), "{refused:?}");
    }

    #[test]
    fn foreign_and_damaged_folders_are_rejected() {
        for name in ["holiday.jpg", "thesis.new", "reserve", DISCARDED] {
            let foreign = fresh();
            put(&foreign, name, "x");
            let refused = open(&*foreign, || FilesystemId(9))
                .expect_err("refused")
                .to_string();
            assert!(
                refused.contains(name) && refused.contains("--data"),
                "{refused}"
            );
        }

        let headless = fresh();
        headless.create_folder("log").expect("made");
        put(&headless, "log/anchor", "x");
        let refused = open(&*headless, || FilesystemId(9))
            .expect_err("refused")
            .to_string();
        assert!(refused.contains("log/anchor"), "{refused}");

        let newer = fresh();
        put(&newer, MARKER, r#"{"format": 6, "something": true}"#);
        assert!(matches!(
            open(&*newer, || FilesystemId(9)),
            Err(FolderError::Format(6))
        ));

        let damaged = fresh();
        put(&damaged, MARKER, "\0\0\0\0");
        assert!(matches!(
            open(&*damaged, || FilesystemId(9)),
            Err(FolderError::Damaged(_))
        ));
    }
}
