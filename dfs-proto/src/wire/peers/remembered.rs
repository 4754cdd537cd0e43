//! The addresses of a group of masters as a small text file, so that a restarted process finds them.
//!
//! ```text
//! filesystem 000000000000000000000000000000ab
//! lineage 0
//! index 30
//! master 10.0.0.1:7400
//! origin alpha:7400
//! mark 001f1f1e07000000
//! end
//! ```
//!
//! `index` is the membership's log entry. An `origin` is a configured address that led to this group. A file without
//! `end` is ignored. The optional `mark` is the latest mark with its signature, as postcard in hex.

use crate::log::SignedMark;
use crate::{id::FilesystemId, wire::transport::Address};
use std::{
    fmt, fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

/// A committed membership, with the settings under which it was learned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remembered {
    /// The file system.
    pub filesystem: FilesystemId,
    /// The epoch of the last recovery, or 0.
    pub lineage: u64,
    /// The log index of the membership.
    pub index: u64,
    /// The members' addresses.
    pub masters: Vec<Address>,
    /// The configured addresses that have led to this group.
    pub origins: Vec<Address>,
    /// The latest mark that the process has seen (M16).
    pub mark: Option<SignedMark>,
}

impl Remembered {
    /// The file's name.
    pub const FILE: &str = "masters";

    /// Parses the text that `to_string` writes. A damaged file counts as none.
    pub fn parse(text: &str) -> Option<Remembered> {
        let values = |key: &'static str| {
            let pairs = text.lines().filter_map(|line| line.split_once(' '));
            pairs.filter_map(move |(name, value)| (name == key).then_some(value))
        };
        let addresses = |key| values(key).flat_map(str::parse).collect();
        text.ends_with("end\n").then_some(Remembered {
            filesystem: values("filesystem").next()?.parse().ok()?,
            lineage: values("lineage").next()?.parse().ok()?,
            index: values("index").next()?.parse().ok()?,
            masters: addresses("master"),
            origins: addresses("origin"),
            mark: values("mark").next().and_then(SignedMark::from_word),
        })
    }

    /// The lineage, and the indexes of the membership and the mark. Later knowledge is greater.
    pub fn version(&self) -> (u64, u64, u64) {
        (
            self.lineage,
            self.index,
            self.mark.map_or(0, |signed| signed.mark.index),
        )
    }

    /// Whether the two differ in more than their marks.
    pub fn is_other_than(&self, known: Option<&Remembered>) -> bool {
        known.is_none_or(|known| {
            (self.lineage, self.index, &self.masters)
                != (known.lineage, known.index, &known.masters)
        })
    }

    /// Reads the file in a folder. Blocking.
    pub fn load(folder: &Path) -> Option<Remembered> {
        Remembered::parse(&fs::read_to_string(folder.join(Remembered::FILE)).ok()?)
    }

    /// Finds the latest file for these addresses: beside a master's socket, or in an identity's
    /// folder. Blocking.
    pub fn find(configured: &[Address], identities: &[PathBuf]) -> Option<Remembered> {
        let beside = configured.iter().filter_map(|address| match address {
            Address::Unix(socket) => Remembered::load(socket.parent()?),
            Address::Tcp(_) | Address::Memory(_) | Address::Relayed(_) => None,
        });
        let saved = identities
            .iter()
            .filter_map(|folder| Remembered::load(folder));
        let saved = saved.filter(|group| group.is_meant_by(configured));
        let mut found = beside.chain(saved).peekable();
        let filesystem = found.peek()?.filesystem;
        let found = found.filter(|group| group.filesystem == filesystem);
        found.max_by_key(Remembered::version)
    }

    /// Replaces the file in a folder, which several processes may share. Blocking.
    pub fn save(&self, folder: &Path) -> io::Result<()> {
        let mut merged = self.clone();
        let earlier = Remembered::load(folder).filter(|old| old.filesystem == self.filesystem);
        let marks = [self.mark, earlier.as_ref().and_then(|old| old.mark)]
            .into_iter()
            .flatten();
        merged.mark = marks
            .filter(|one| one.mark.lineage == self.lineage)
            .max_by_key(|one| one.mark);
        for origin in earlier.into_iter().flat_map(|old| old.origins) {
            if !merged.origins.contains(&origin) {
                merged.origins.push(origin);
            }
        }
        // Users without a key read the file too.
        let readable = |file: &fs::File| file.set_permissions(PermissionsExt::from_mode(0o644));
        dfs_trust::replace_file(
            &folder.join(Remembered::FILE),
            &merged.to_string(),
            readable,
        )
    }

    /// Whether these addresses mean this group. A machine's identity also serves the processes of
    /// unrelated clusters.
    pub fn is_meant_by(&self, configured: &[Address]) -> bool {
        let mut known = self.masters.iter().chain(&self.origins);
        known.any(|address| configured.contains(address))
    }
}

impl fmt::Display for Remembered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "filesystem {}", self.filesystem)?;
        writeln!(f, "lineage {}\nindex {}", self.lineage, self.index)?;
        for (key, addresses) in [("master", &self.masters), ("origin", &self.origins)] {
            for address in addresses {
                writeln!(f, "{key} {address}")?;
            }
        }
        if let Some(mark) = self.mark {
            writeln!(f, "mark {}", mark.to_word())?;
        }
        writeln!(f, "end")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processes_that_share_a_folder_keep_all_origins_and_a_cut_file_counts_as_none() {
        let at = |text: &str| vec![text.parse::<Address>().unwrap()];
        let folder = tempfile::tempdir().unwrap();
        let of = |origin| Remembered {
            mark: None,
            filesystem: FilesystemId(7),
            lineage: 2,
            index: 30,
            masters: at("[::1]:7400"),
            origins: at(origin),
        };
        of("unix:/a b/socket").save(folder.path()).unwrap();
        of("alpha:7400").save(folder.path()).unwrap();
        let loaded = Remembered::load(folder.path()).unwrap();
        for meant in ["unix:/a b/socket", "alpha:7400", "[::1]:7400"] {
            assert!(loaded.is_meant_by(&at(meant)), "{meant}");
        }
        assert!(!loaded.is_meant_by(&at("beta:7400")));
        let text = loaded.to_string();
        assert_eq!(Remembered::parse(&text[..text.len() - 9]), None);
    }
}
