//! The marker file, which ties a data directory to its file system, minion and disk id.
//!
//! `marker` holds a few lines of checksummed text, written once the master has assigned the
//! minion's id. It also lists the minion's other disks, to distinguish an unmounted disk from a new
//! one. The functions `agree` and `missing` are pure.
//!
//! ```text
//! dfs-minion disk, format 1
//! filesystem 000000000000000000000000000000ab
//! minion 3
//! disk 0000000000000001
//! disks 0000000000000001 0000000000000002
//! checksum d46a20c3
//! ```
//!
//! `disks` lists all disks that the minion had when the master assigned its number. The checksum covers all preceding
//! lines, including their line ends.

use dfs_host::disk::{self, Disk};
use dfs_proto::{
    checksum::Crc32c,
    id::{DiskId, FilesystemId, MinionId},
};
use std::{collections::BTreeSet, fmt::Write as _, io, str::FromStr};

const FILE: &str = "marker";
const FILE_NEW: &str = "marker.new";
const TITLE: &str = "dfs-minion disk, format 1";

/// Maximum size of a valid marker.
const BYTES_MAX: usize = 64 << 10;

/// A parsed marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Marker {
    /// The file system.
    pub(crate) filesystem: FilesystemId,
    /// The minion.
    pub(crate) minion: MinionId,
    /// This disk.
    pub(crate) disk: DiskId,
    /// All disks of the minion at the time of writing, including this one.
    pub(crate) disks: BTreeSet<DiskId>,
}

/// Why data directories cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    /// The file cannot be read.
    #[error("{path}/marker cannot be read: {why}")]
    Unreadable {
        /// The data directory.
        path: String,
        /// The cause.
        #[source]
        why: io::Error,
    },
    /// The file is damaged or is not a marker.
    #[error(
        "{path}/marker is damaged. If this is a disk of this minion, copy the file from a \
         backup, or replace the directory with an empty one: its blocks are then re-replicated"
    )]
    Damaged {
        /// The data directory.
        path: String,
    },
    /// There are blocks without a marker.
    #[error(
        "{path} has blocks and no marker: their owner is unknown. Restore {path}/marker, \
         or start with an empty directory"
    )]
    Missing {
        /// The data directory.
        path: String,
    },
    /// Two directories belong to different file systems or minions.
    #[error(
        "{path} belongs to minion {theirs} and {other} to minion {ours}: a disk was swapped. Give \
         each minion its own data directories (--data)"
    )]
    Mixed {
        /// A data directory.
        path: String,
        /// The owner of `path`.
        theirs: String,
        /// Another data directory.
        other: String,
        /// The owner of `other`.
        ours: String,
    },
    /// A directory is a copy of another one.
    #[error(
        "{path} and {other} are both disk {disk}: one is a copy of the other. Take the copy out of \
         --data"
    )]
    Copied {
        /// A data directory.
        path: String,
        /// The other data directory.
        other: String,
        /// The disk id that both claim.
        disk: DiskId,
    },
    /// A directory is empty while a known disk is missing.
    #[error(
        "{path} is empty and disk {missing} of this minion is missing. If it is not mounted, mount \
         it; if {path} replaces it, run `sudo dfs disk add {path}`, or start once with --accept-new-disks"
    )]
    Unmounted {
        /// The empty directory.
        path: String,
        /// The missing disk.
        missing: DiskId,
    },
}

/// The result of reading a data directory's marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Sighting {
    /// The directory.
    pub(crate) path: String,
    /// Its marker; `None` for an empty directory.
    pub(crate) marker: Option<Marker>,
}

/// Checks that the disks belong together. Returns their owner, or `None` if all are new.
pub(crate) fn agree(
    sightings: &[Sighting],
) -> Result<Option<(FilesystemId, MinionId)>, MarkerError> {
    let marked: Vec<_> = sightings
        .iter()
        .filter_map(|seen| seen.marker.as_ref().map(|marker| (&seen.path, marker)))
        .collect();
    let Some((first_path, first)) = marked.first() else {
        return Ok(None);
    };
    for (n, (path, marker)) in marked.iter().enumerate() {
        if (marker.filesystem, marker.minion) != (first.filesystem, first.minion) {
            let whose = |m: &Marker| format!("{} of file system {}", m.minion, m.filesystem);
            return Err(MarkerError::Mixed {
                path: (*path).clone(),
                theirs: whose(marker),
                other: (*first_path).clone(),
                ours: whose(first),
            });
        }
        if let Some((other, _)) = marked[..n].iter().find(|(_, m)| m.disk == marker.disk) {
            return Err(MarkerError::Copied {
                path: (*path).clone(),
                other: (*other).clone(),
                disk: marker.disk,
            });
        }
    }
    Ok(Some((first.filesystem, first.minion)))
}

/// The disks that the markers list, but that no directory holds.
pub(crate) fn missing(sightings: &[Sighting]) -> BTreeSet<DiskId> {
    let markers = || sightings.iter().filter_map(|seen| seen.marker.as_ref());
    let known = markers().flat_map(|marker| &marker.disks).copied();
    known
        .filter(|disk| markers().all(|marker| marker.disk != *disk))
        .collect()
}

/// Reads the marker of a data directory.
pub(crate) fn look(path: &str, disk: &dyn Disk, has_blocks: bool) -> Result<Sighting, MarkerError> {
    let path = path.to_owned();
    let read = read(disk).map_err(|why| MarkerError::Unreadable {
        path: path.clone(),
        why,
    })?;
    let marker = match read {
        None if has_blocks => return Err(MarkerError::Missing { path }),
        None => None,
        Some(text) => match Marker::parse(&text) {
            None => return Err(MarkerError::Damaged { path }),
            marker => marker,
        },
    };
    Ok(Sighting { path, marker })
}

fn read(disk: &dyn Disk) -> io::Result<Option<String>> {
    let file = match disk.open(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    let mut bytes = vec![0; BYTES_MAX];
    let got = file.read_at(&mut bytes, 0)?;
    bytes.truncate(got);
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

impl Marker {
    /// Writes the marker atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        disk::replace(disk, FILE, FILE_NEW, &[self.text().as_bytes()])
    }

    pub(crate) fn text(&self) -> String {
        let mut text = format!(
            "{TITLE}\nfilesystem {}\nminion {}\ndisk {}\ndisks",
            self.filesystem, self.minion, self.disk
        );
        for disk in &self.disks {
            let _ = write!(text, " {disk}");
        }
        text.push('\n');
        let crc = Crc32c::of(text.as_bytes());
        let _ = writeln!(text, "checksum {crc:?}");
        text
    }

    pub(crate) fn parse(text: &str) -> Option<Marker> {
        let (said, crc) = text.trim_end().rsplit_once('\n')?;
        let said = format!("{said}\n");
        let crc = u32::from_str_radix(crc.strip_prefix("checksum ")?, 16).ok()?;
        if Crc32c::of(said.as_bytes()).0 != crc {
            return None;
        }
        let mut lines = said.lines();
        if lines.next()? != TITLE {
            return None;
        }
        let mut value = |key: &str| lines.next()?.strip_prefix(key).map(str::trim);
        let disk_id = |text: &str| u64::from_str_radix(text, 16).ok().map(DiskId);
        let filesystem = FilesystemId::from_str(value("filesystem ")?).ok()?;
        let minion = MinionId(value("minion ")?.parse().ok()?);
        let disk = disk_id(value("disk ")?)?;
        let disks = value("disks")?.split_whitespace().map(disk_id);
        Some(Marker {
            filesystem,
            minion,
            disk,
            disks: disks.collect::<Option<_>>()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_host::disk::SimulatedDisk;

    fn marker(minion: u32, disk: u64, disks: &[u64]) -> Marker {
        Marker {
            filesystem: FilesystemId(0xab),
            minion: MinionId(minion),
            disk: DiskId(disk),
            disks: disks.iter().copied().map(DiskId).collect(),
        }
    }

    fn seen(path: &str, marker: Option<Marker>) -> Sighting {
        Sighting {
            path: path.to_owned(),
            marker,
        }
    }

    #[test]
    fn golden_text() {
        let text = marker(3, 1, &[1, 2]).text();
        assert_eq!(
            text,
            "dfs-minion disk, format 1\nfilesystem 000000000000000000000000000000ab\nminion 3\n\
             disk 0000000000000001\ndisks 0000000000000001 0000000000000002\nchecksum d46a20c3\n"
        );
        assert_eq!(Marker::parse(&text), Some(marker(3, 1, &[1, 2])));
    }

    #[test]
    fn a_marker_is_found_again_and_its_damage_noticed() {
        let disk = SimulatedDisk::new(1, 1 << 20);
        assert_eq!(look("a", &*disk, false).expect("empty").marker, None);
        assert!(matches!(
            look("a", &*disk, true),
            Err(MarkerError::Missing { .. })
        ));
        let wrote = marker(3, 1, &[1]);
        wrote.write(&*disk).expect("free space");
        wrote.write(&*disk).expect("again");
        assert_eq!(look("a", &*disk, true).expect("whole").marker, Some(wrote));
        for at in [0, 30, 60, 90] {
            disk.flip(FILE, at, 4).expect("there");
            assert!(matches!(
                look("a", &*disk, true),
                Err(MarkerError::Damaged { .. })
            ));
            disk.flip(FILE, at, 4).expect("there");
        }
    }

    #[test]
    fn disks_must_belong_together() {
        let one = seen("/1", Some(marker(3, 1, &[1, 2])));
        let two = seen("/2", Some(marker(3, 2, &[1, 2])));
        let other = seen("/3", Some(marker(4, 3, &[3])));
        let new = seen("/4", None);
        let ours = Some((FilesystemId(0xab), MinionId(3)));
        let all = |seen: &[&Sighting]| seen.iter().copied().cloned().collect::<Vec<_>>();
        let agreed = |seen: &[&Sighting]| agree(&all(seen));
        assert_eq!(agreed(&[&new]).expect("new"), None);
        assert_eq!(agreed(&[&one, &two, &new]).expect("one more"), ours);
        assert_eq!(agreed(&[&one]).expect("a disk was taken out"), ours);
        assert_eq!(missing(&all(&[&one, &two, &new])), BTreeSet::new());
        assert_eq!(missing(&all(&[&one, &new])), BTreeSet::from([DiskId(2)]));
        assert!(matches!(
            agreed(&[&one, &one]),
            Err(MarkerError::Copied { .. })
        ));
        assert!(matches!(
            agreed(&[&one, &other]),
            Err(MarkerError::Mixed { .. })
        ));
    }
}
