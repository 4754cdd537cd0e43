//! The manifest of a standby copy, which records its file system, epoch and valid files.
//!
//! It holds a few lines of checksummed text and is replaced atomically. Files that it does not
//! cover are leftovers of an interrupted step.
//!
//! ```text
//! dfs keepsake, format 1
//! filesystem 000000000000000000000000000000ab
//! epoch 5
//! snapshot 1234
//! snapshot-bytes 5678
//! oldest 42
//! checksum 5eea3441
//! ```
//!
//! - `epoch` is that of the last master followed. The minion rejects data from earlier epochs.
//! - `snapshot` is 0 until a complete image has arrived.

use dfs_host::disk::{self, Disk};
use dfs_proto::{checksum::Crc32c, id::FilesystemId};
use std::{io, str::FromStr};

/// The directory of the standby copy.
pub(crate) const FOLDER: &str = "keepsake";
const FILE: &str = "keepsake/manifest";
const FILE_NEW: &str = "keepsake/manifest.new";
const TITLE: &str = "dfs keepsake, format 1";
/// Maximum size of a valid manifest.
const BYTES_MAX: usize = 4096;

/// A parsed manifest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Manifest {
    /// The file system.
    pub(crate) filesystem: FilesystemId,
    /// The epoch of the last master followed. Earlier epochs are rejected.
    pub(crate) epoch: u64,
    /// The log index of the snapshot, or 0 if there is none.
    pub(crate) snapshot: u64,
    /// The snapshot's size.
    pub(crate) snapshot_bytes: u64,
    /// The oldest segment that is needed.
    pub(crate) oldest: u32,
}

impl Manifest {
    /// Reads a disk's manifest, if any. A damaged one is an `InvalidData` error.
    pub(crate) fn read(disk: &dyn Disk) -> io::Result<Option<Manifest>> {
        let file = match disk.open(FILE) {
            Err(absent) if absent.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; BYTES_MAX];
        let got = file.read_at(&mut bytes, 0)?;
        let parsed = std::str::from_utf8(&bytes[..got]).ok();
        let parsed = parsed.and_then(Manifest::parse);
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "its checksum is wrong");
        parsed.map(Some).ok_or_else(damaged)
    }

    /// Writes the manifest atomically and durably.
    pub(crate) fn write(&self, disk: &dyn Disk) -> io::Result<()> {
        disk::replace(disk, FILE, FILE_NEW, &[self.text().as_bytes()])
    }

    /// Removes the manifest durably, which invalidates all other files of the copy.
    pub(crate) fn remove(disk: &dyn Disk) -> io::Result<()> {
        disk::remove_if_there(disk, FILE)?;
        disk.sync_folder(FOLDER)
    }

    pub(crate) fn text(&self) -> String {
        let text = format!(
            "{TITLE}\nfilesystem {}\nepoch {}\nsnapshot {}\nsnapshot-bytes {}\noldest {}\n",
            self.filesystem, self.epoch, self.snapshot, self.snapshot_bytes, self.oldest
        );
        let crc = Crc32c::of(text.as_bytes());
        format!("{text}checksum {crc:?}\n")
    }

    pub(crate) fn parse(text: &str) -> Option<Manifest> {
        let (said, crc) = text.trim_end().rsplit_once('\n')?;
        let said = format!("{said}\n");
        let crc = u32::from_str_radix(crc.strip_prefix("checksum ")?, 16).ok()?;
        let mut lines = said.lines();
        if Crc32c::of(said.as_bytes()).0 != crc || lines.next()? != TITLE {
            return None;
        }
        let mut value = |key: &str| lines.next()?.strip_prefix(key)?.strip_prefix(' ');
        let manifest = Manifest {
            filesystem: FilesystemId::from_str(value("filesystem")?).ok()?,
            epoch: value("epoch")?.parse().ok()?,
            snapshot: value("snapshot")?.parse().ok()?,
            snapshot_bytes: value("snapshot-bytes")?.parse().ok()?,
            oldest: value("oldest")?.parse().ok()?,
        };
        Some(manifest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_text() {
        let manifest = Manifest {
            filesystem: FilesystemId(0xab),
            epoch: 5,
            snapshot: 1234,
            snapshot_bytes: 5678,
            oldest: 42,
        };
        let text = manifest.text();
        let sum = text.lines().last().expect("the checksum");
        assert_eq!(
            text,
            format!(
                "dfs keepsake, format 1\nfilesystem 000000000000000000000000000000ab\nepoch 5\n\
                 snapshot 1234\nsnapshot-bytes 5678\noldest 42\n{sum}\n"
            )
        );
        assert_eq!(sum, "checksum 5eea3441");
        assert_eq!(Manifest::parse(&text), Some(manifest));
        assert_eq!(Manifest::parse(&text.replace("1234", "1235")), None);
    }
}
